//! ACL users and roles: authentication, permissions, and their cluster-wide replication.
//!
//! ```text
//! source                                            scope
//! `user` directives, `aclfile`, `requirepass`       this node
//! `ACL SETUSER` and the other ACL commands          the cluster
//! ```
//!
//! A cluster has one set of users. A change made on any node is stored in the topology, the cluster
//! metadata that has its own Raft group. There, the *user record* is one versioned map from the
//! names of all users and roles to their rules. A change takes effect on each node when the node
//! applies it, including for connected clients. A node's own configuration adds the users that the
//! topology does not mention.
//!
//! | module | purpose |
//! |---|---|
//! | [`user`] | one user, and the parsing and formatting of its rules |
//! | [`role`] | permissions shared by several users |
//! | [`table`] | users and roles by name |
//! | [`change`] | commits changes through the topology group |
//! | [`local`] | users from this node's configuration |
//! | [`checks`] | permission checks for commands |
//! | [`log`] | `ACL LOG` |

mod change;
mod checks;
mod local;
mod log;
mod memory;
mod role;
mod table;
mod user;

use std::cell::{Ref, RefCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use quoris_config::Config;

pub(crate) use self::change::{Edit, commit_change};
pub use self::local::AclConfigError;
pub(crate) use self::local::read_file;
pub(crate) use self::log::{Context, Log, Reason};
pub(crate) use self::memory::admit_rules;
pub(crate) use self::role::Role;
pub(crate) use self::table::AclTable;
use self::table::parse_record_key;
pub(crate) use self::user::{DEFAULT_USER, RuleContext, RuleError, User};
use crate::gateway::Gateway;
use crate::pubsub::Hub;
use crate::registry::Registry;
use crate::session::{ConnectionState, Session};

/// The users, roles and `ACL LOG` of this node.
pub(crate) struct AclState {
    /// `local`, overridden by `replicated`.
    effective: RefCell<AclTable>,
    /// From this node's configuration.
    local: AclTable,
    /// Parsed from `record`.
    replicated: RefCell<AclTable>,
    /// The topology's user record that was applied last.
    record: RefCell<Arc<quoris_topology::Users>>,
    pub(crate) log: Log,
}

impl AclState {
    /// Loads the users from the node's configuration.
    ///
    /// # Errors
    /// Fails if the configuration or the ACL file is invalid.
    pub(crate) fn new(config: &Config, registry: &Registry) -> Result<Self, AclConfigError> {
        let users = AclState {
            effective: RefCell::default(),
            local: local::load_configured(config, registry.catalog())?,
            replicated: RefCell::default(),
            record: RefCell::default(),
            log: Log::default(),
        };
        users.rebuild_effective(registry);
        Ok(users)
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<Rc<User>> {
        self.acl_table().users.get(name).cloned()
    }

    /// Returns the `default` user, which new connections start as.
    pub(crate) fn default_user(&self) -> Rc<User> {
        self.get(DEFAULT_USER).expect("the default user cannot be removed")
    }

    /// Returns the effective users and roles.
    pub(crate) fn acl_table(&self) -> Ref<'_, AclTable> {
        self.effective.borrow()
    }

    /// The version of the cluster's user record that is in force; 0 if there is none.
    pub(crate) fn version(&self) -> u64 {
        self.record.borrow().version
    }

    /// Whether any user has been configured, apart from the default user's `requirepass`.
    pub(crate) fn has_configured_users(&self, config: &Config) -> bool {
        self.record.borrow().version > 0 || !config.users().is_empty()
    }

    /// Parses the entries that changed in the topology's user record.
    fn parse_changed_rules(&self, record: &Arc<quoris_topology::Users>, context: RuleContext<'_>) {
        let context = RuleContext { ignores_unknown_commands: true, ..context };
        let (previous, mut replicated) =
            (self.record.replace(Arc::clone(record)), self.replicated.borrow_mut());
        let removed = previous.rules.keys().filter(|name| !record.rules.contains_key(name));
        removed.for_each(|name| replicated.remove(parse_record_key(name)));
        let changed =
            record.rules.iter().filter(|(name, rules)| previous.rules.get(name) != Some(rules));
        for (name, rules) in changed {
            let (kind, name) = parse_record_key(name);
            if let Err(error) =
                replicated.add((kind, name), rules.0.split(|byte| *byte == b' '), context)
            {
                let (display_name, error) = (name.escape_ascii(), error.explain(kind));
                tracing::error!(name = %display_name, error = %error, "invalid ACL rules; denying all access");
                // This fails too if the name itself is invalid, and then it stays undefined.
                let _ = replicated.add((kind, name), [], context);
            }
        }
    }

    /// Recomputes the effective table: the replicated entries override the local ones.
    fn rebuild_effective(&self, registry: &Registry) {
        let (mut table, replicated) = (self.local.clone(), self.replicated.borrow().clone());
        // Tombstones also hide locally configured users, except `default`.
        for removed in
            self.record.borrow().removed.iter().filter(|removed| removed.0 != DEFAULT_USER)
        {
            table.remove(parse_record_key(removed));
        }
        table.roles.extend(replicated.roles);
        table.users.extend(replicated.users);
        for user in table.users.values_mut() {
            *user = Rc::new(user.resolve(&table.roles, registry));
        }
        self.effective.replace(table);
    }
}

impl Gateway {
    /// Returns the context for parsing ACL rules on this node.
    pub(crate) fn rule_context(&self) -> RuleContext<'_> {
        let all_channels = self.config.borrow().acl_pubsub_default();
        RuleContext::new(self.registry.catalog(), all_channels)
    }

    /// Whether protected mode refuses `peer`: it is remote and the default user has no password.
    pub(crate) fn protected_mode_denies(&self, peer: IpAddr) -> bool {
        self.config.borrow().protected_mode()
            && self.users.default_user().is_passwordless()
            && !peer.to_canonical().is_loopback()
    }

    /// Sets a new or reset connection to the default user.
    pub(crate) fn assign_default_user(&self, session: &Session) {
        let authenticated = false;
        session.set_user(self.users.default_user(), authenticated);
    }

    /// Authenticates a client as the user named in its certificate. As in Redis, the client stays
    /// the default user if no such user is enabled.
    pub(crate) fn authenticate_by_certificate(&self, session: &Session, name: Vec<u8>) {
        if let Some(user) = self.users.get(&name).filter(|user| user.is_enabled) {
            let authenticated = true;
            return session.set_user(user, authenticated);
        }
        self.log_denial(session, Reason::Auth, Context::TopLevel, (b"tls-cert".to_vec(), name));
    }

    /// Applies the topology's user record if it has changed.
    pub(crate) fn apply_replicated_acl(&self) {
        let topology = self.cluster().view.topology();
        let applied_version = self.users.record.borrow().version;
        let Some(record) = topology.users().filter(|record| record.version != applied_version)
        else {
            return;
        };
        self.users.parse_changed_rules(record, self.rule_context());
        self.users.rebuild_effective(&self.registry);
        self.update_sessions();
    }

    /// Updates connected clients after an ACL change, and closes those that may not continue.
    fn update_sessions(&self) {
        for session in self.sessions.list() {
            let name = session.user_name();
            match self.users.get(&name) {
                Some(user)
                    if session.user().is_some_and(|current| current.shares_permissions(&user)) => {}
                // Removing the password must not let in remote clients that were waiting for it.
                Some(_)
                    if !session.is_authenticated()
                        && self.protected_mode_denies(session.peer.ip()) =>
                {
                    revoke_access(&session);
                }
                Some(user) => {
                    session.set_user(user, session.is_authenticated());
                    disconnect_if_subscription_denied(&session);
                }
                None => revoke_access(&session),
            }
        }
        self.unblock_denied_clients();
    }
}

/// Disconnects a client that is subscribed to a channel it may no longer access.
pub(crate) fn disconnect_if_subscription_denied(session: &Session) {
    let user = session.user();
    if user.is_some_and(|user| !Hub::allows_subscriptions(session, &user.permissions)) {
        revoke_access(session);
    }
}

/// Closes a client's connection after an ACL change. An asynchronous command in progress, which may
/// be the change itself, still gets its reply.
fn revoke_access(session: &Session) {
    session.deauthenticate();
    if matches!(session.state(), ConnectionState::AsyncCommand { .. }) {
        session.access_revoked.set(true);
    } else {
        session.kill();
    }
}
