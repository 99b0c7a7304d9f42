//! ACL checks for commands, and the logging of denials.

use std::net::SocketAddr;
use std::rc::Rc;

use quoris_engine::acl::Denial;
use quoris_engine::scripting::{ACL_DENIED_PREFIX, Caller};
use quoris_engine::spec::KeyAccess;
use quoris_engine::{Args, CommandError};
use quoris_shard_api::{UnblockReason, parse_spans};

use super::Acl;
use super::log::{Context, Reason, Record};
use crate::observe::client_info::{LineContext, write_client_line};
use crate::registry::CommandEntry;
use crate::session::{Endpoint, Origin, Session};

/// The error prefix for a queued command that is no longer allowed at `EXEC`.
const DENIED_AT_EXEC_PREFIX: &str = "NOPERM ACLs rules changed between the moment the transaction was \
                            accumulated and the EXEC call. This command is no longer allowed for \
                            the following reason: ";

/// An ACL denial and its error reply.
pub(crate) struct AclError {
    pub(crate) denial: Denial,
    pub(crate) error: CommandError,
}

impl Session {
    /// Checks the command options that access keys other than the ones it names.
    ///
    /// # Errors
    /// Fails if the user may not use such an option.
    pub(crate) fn check_options(
        &self,
        entry: &CommandEntry,
        args: &Args<'_>,
    ) -> quoris_engine::Result {
        let Some(user) = self.auth.user() else { return Ok(()) };
        user.permissions.check_pattern_options((entry.command_index, entry.command), args)
    }

    /// Whether the client may run a request that accesses all keys with these prefixes.
    pub fn may_access_prefixes(
        &self,
        entry: &CommandEntry,
        args: &Args<'_>,
        prefixes: &[impl AsRef<[u8]>],
        access: KeyAccess,
    ) -> bool {
        let command = (entry.command_index, entry.command);
        let user = self.auth.user();
        user.is_none_or(|it| it.permissions.allows_prefixes(command, args, prefixes, access))
    }

    /// Whether the client may run a request, and has `access` to a key that it does not declare.
    pub fn may_access_key(
        &self,
        entry: &CommandEntry,
        args: &Args<'_>,
        key: &[u8],
        access: KeyAccess,
    ) -> bool {
        let command = (entry.command_index, entry.command);
        self.auth.user().is_none_or(|it| it.permissions.allows_key(command, args, key, access))
    }

    /// Returns the user that this client's scripts run as, or `None` if it is unrestricted.
    pub(crate) fn script_caller(&self) -> Option<Rc<Caller>> {
        let user = self.auth.user().filter(|user| !user.script_permissions.is_unrestricted())?;
        Some(Rc::new(Caller {
            name: user.name.clone(),
            permissions: Rc::clone(&user.script_permissions),
        }))
    }
}

impl Acl {
    /// Checks whether a client may run a command.
    ///
    /// # Errors
    /// Fails if the command, or one of its keys or channels, is denied.
    pub(crate) fn check_permissions(
        &self,
        session: &Session,
        entry: &CommandEntry,
        args: &Args<'_>,
    ) -> Result<(), AclError> {
        let Some(user) = session.auth.user() else { return Ok(()) };
        let result = user.permissions.check((entry.command_index, entry.command), args);
        result.map_err(|denial| {
            let catalog_entry =
                &self.registry.catalog().entries()[usize::from(entry.command_index)];
            let text = format!("NOPERM {}", denial.message(&user.name, catalog_entry));
            AclError { denial, error: CommandError::text(text) }
        })
    }

    /// Checks the RESP-encoded command that a client is running against the current users.
    ///
    /// # Errors
    /// Returns `NOPERM`.
    pub fn check_again(&self, session: &Session, command: &[u8]) -> Result<(), CommandError> {
        if session.auth.is_revoked.get() {
            return Err(crate::registry::node_error::ACCESS_REVOKED);
        }
        let spans = quoris_shard_api::parse_spans(command);
        let args = Args::new(command, &spans);
        let entry = self.registry.find(&args);
        entry.and_then(|entry| self.denial(session, entry, &args)).map_or(Ok(()), Err)
    }

    /// Returns the error that replaces the reply of a queued command that the client may no longer
    /// run.
    pub(crate) fn denial_in_exec(
        &self,
        session: &Session,
        entry: &CommandEntry,
        args: &Args<'_>,
    ) -> Option<CommandError> {
        self.recheck(session, (entry, args), Context::Multi, |acl_error| {
            let reason = match acl_error.denial {
                Denial::Command => "no permission to execute the command or subcommand",
                Denial::Key(_) => "no permission to touch the specified keys",
                Denial::Channel(_) => {
                    "no permission to access one of the channels used as arguments to the command"
                }
            };
            CommandError::text(format!("{DENIED_AT_EXEC_PREFIX}{reason}"))
        })
    }

    /// Logs a denied command.
    pub(crate) fn log_denied_command(
        &self,
        session: &Session,
        entry: &CommandEntry,
        args: &Args<'_>,
        acl_error: &AclError,
        context: Context,
    ) {
        let (reason, object) = match acl_error.denial {
            Denial::Command => (Reason::Command, entry.full_name().into_bytes()),
            Denial::Key(index) => (Reason::Key, args[index].to_vec()),
            Denial::Channel(index) => (Reason::Channel, args[index].to_vec()),
        };
        self.log_denial(session, reason, context, (object, session.auth.user_name()));
    }

    /// Logs a script's call if `error` is an ACL denial.
    pub(crate) fn log_denied_script_call(
        &self,
        session: &Session,
        args: &Args<'_>,
        error: &CommandError,
    ) {
        if !error.as_str().starts_with(ACL_DENIED_PREFIX) {
            return;
        }
        let Some(entry) = self.registry.find(args) else { return };
        if let Err(acl_error) = self.check_permissions(session, entry, args) {
            self.log_denied_command(session, entry, args, &acl_error, Context::Lua);
        }
    }

    /// Like [`Acl::log_denial`], for the credentials of an HTTP request from `peer`.
    pub fn log_http_denial(&self, peer: SocketAddr, reason: Reason, object: &[u8], user: &[u8]) {
        let local = SocketAddr::new(peer.ip(), self.config.borrow().admin_port());
        // Client libraries parse a record's client as a complete line of `CLIENT LIST`.
        let (socket, endpoint) =
            (Box::new(tokio::io::empty()), Endpoint::without_socket(peer, local));
        let session = Session::new(0, socket, endpoint, Origin::Cluster, self.clock.unix_ms());
        self.log_denial(&session, reason, Context::TopLevel, (object.to_vec(), user.to_vec()));
    }

    /// Counts a denial and adds it to the ACL log.
    pub fn log_denial(
        &self,
        session: &Session,
        reason: Reason,
        context: Context,
        (object, user): (Vec<u8>, Vec<u8>),
    ) {
        // The log keeps its records, and a denied client chooses these names.
        const NAME_BYTES_MAX: usize = 1024;
        let [object, user] =
            [object, user].map(|name| name[..name.len().min(NAME_BYTES_MAX)].to_vec());
        let denied = &self.stats.acl_denials[reason as usize];
        denied.set(denied.get() + 1);
        let (limit, now_ms) = (self.config.borrow().acllog_max_len(), self.clock.unix_ms());
        let (registry, instruments, watches) =
            (&*self.registry, &*self.instruments, &*self.service);
        let mut client = String::new();
        write_client_line(
            session,
            &LineContext { registry, instruments, watches, now_ms },
            &mut client,
        );
        client.truncate(client.trim_end().len());
        // The description includes the name of the user, which can have any length.
        client.truncate(client.floor_char_boundary(8 * NAME_BYTES_MAX));
        client.shrink_to_fit();
        let (id, count, created_ms, updated_ms) = (0, 1, now_ms, now_ms);
        let record =
            Record { id, count, reason, context, object, user, client, created_ms, updated_ms };
        self.log.add(record, limit);
    }

    /// Checks a command that has waited while the ACL users changed. Logs and returns its denial.
    pub(crate) fn denial(
        &self,
        session: &Session,
        entry: &CommandEntry,
        args: &Args<'_>,
    ) -> Option<CommandError> {
        self.recheck(session, (entry, args), Context::TopLevel, |acl_error| acl_error.error)
    }

    /// Checks a command again. A denial by the user's permissions is logged and passed to `describe`.
    fn recheck(
        &self,
        session: &Session,
        (entry, args): (&CommandEntry, &Args<'_>),
        context: Context,
        describe: impl FnOnce(AclError) -> CommandError,
    ) -> Option<CommandError> {
        if session.auth.is_unrestricted() {
            return None;
        }
        let Err(acl_error) = self.check_permissions(session, entry, args) else {
            return session.check_options(entry, args).err();
        };
        self.log_denied_command(session, entry, args, &acl_error, context);
        Some(describe(acl_error))
    }

    /// Unblocks, with an error, the clients that may no longer run their blocked command.
    pub(super) fn unblock_denied_clients(&self) {
        let denial = |session: &Session, entry: &CommandEntry, args: &Args<'_>| {
            self.denial(session, entry, args).map(UnblockReason::Error)
        };
        self.service.unblock_matching(&|request| {
            denial(request.client, self.registry.entry(request.command_index), &request.args)
        });
        for session in self.clients.list() {
            let reason = session.standalone().and_then(|client| {
                let client = client.borrow();
                let command = client.blocking_command()?;
                let spans = parse_spans(command);
                let args = Args::new(command, &spans);
                denial(&session, self.registry.find(&args)?, &args)
            });
            if let Some((client, reason)) = session.standalone().zip(reason) {
                client.borrow_mut().unblock(&mut self.forwarder.borrow_mut(), reason);
            }
        }
    }
}
