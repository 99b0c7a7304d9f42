//! ACL users and roles: authentication, permissions, and their cluster-wide replication.
//!
//! ```text
//! user lines, aclfile, requirepass    this node's configuration            local
//! the topology's user record          changes by ACL SETUSER and others    cluster-wide
//! ```
//!
//! A cluster has one set of users. A change made on any node is stored in the topology and takes
//! effect on each node when it applies that change, including for connected clients. A node's own
//! configuration adds the users that the topology does not mention.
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
mod log;
mod own;
mod rights;
mod role;
mod roster;
mod user;

use std::cell::{Ref, RefCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use quoris_config::Config;

pub(crate) use self::change::{Edit, change};
pub(crate) use self::log::{Context, Log, Reason};
pub use self::own::BadUsers;
pub(crate) use self::own::read_file;
pub(crate) use self::role::Role;
pub(crate) use self::roster::Roster;
use self::roster::of_record;
pub(crate) use self::user::{DEFAULT, RIGHTS_OF_SCRIPTS, Terms, User, Wrong};
use crate::gateway::Gateway;
use crate::pubsub::Hub;
use crate::registry::Registry;
use crate::session::{Hold, Session};

/// The ACL state of this node.
pub(crate) struct Users {
    in_force: RefCell<Roster>,
    /// From this node's configuration.
    own: Roster,
    /// Parsed from `record`.
    agreed: RefCell<Roster>,
    /// The topology's user record that was applied last.
    record: RefCell<Arc<quoris_topology::Users>>,
    pub(crate) log: Log,
}

impl Users {
    /// Loads the users from the node's configuration.
    ///
    /// # Errors
    /// Fails if the configuration or the ACL file is invalid.
    pub(crate) fn new(config: &Config, registry: &Registry) -> Result<Self, BadUsers> {
        let users = Users {
            in_force: RefCell::default(),
            own: own::read(config, registry.catalogue())?,
            agreed: RefCell::default(),
            record: RefCell::default(),
            log: Log::default(),
        };
        users.put_in_force(registry);
        Ok(users)
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<Rc<User>> {
        self.roster().users.get(name).cloned()
    }

    /// Returns the `default` user, which new connections start as.
    pub(crate) fn default(&self) -> Rc<User> {
        self.get(DEFAULT).expect("the default user cannot be removed")
    }

    /// Returns the effective users and roles.
    pub(crate) fn roster(&self) -> Ref<'_, Roster> {
        self.in_force.borrow()
    }

    /// The version of the cluster's user record that is in force; 0 if there is none.
    pub(crate) fn version(&self) -> u64 {
        self.record.borrow().version
    }

    /// Whether any user has been configured, apart from the default user's `requirepass`.
    pub(crate) fn are_told(&self, config: &Config) -> bool {
        self.record.borrow().version > 0 || !config.users().is_empty()
    }

    /// Parses the entries that changed in the topology's user record.
    fn read(&self, record: &Arc<quoris_topology::Users>, terms: Terms<'_>) {
        let terms = Terms { skips_unknown: true, ..terms };
        let (before, mut agreed) =
            (self.record.replace(Arc::clone(record)), self.agreed.borrow_mut());
        let gone = before.rules.keys().filter(|name| !record.rules.contains_key(name));
        gone.for_each(|name| agreed.remove(of_record(name)));
        let news =
            record.rules.iter().filter(|(name, rules)| before.rules.get(name) != Some(rules));
        for (name, rules) in news {
            let (holder, name) = of_record(name);
            if let Err(wrong) =
                agreed.add((holder, name), rules.0.split(|byte| *byte == b' '), terms)
            {
                let (shown, wrong) = (name.escape_ascii(), wrong.explain(holder));
                tracing::error!(name = %shown, error = %wrong, "invalid ACL rules; denying all access");
                // This fails too if the name itself is invalid, and then it stays undefined.
                let _ = agreed.add((holder, name), [], terms);
            }
        }
    }

    /// Recomputes the effective table: the replicated entries override the local ones.
    fn put_in_force(&self, registry: &Registry) {
        let (mut all, agreed) = (self.own.clone(), self.agreed.borrow().clone());
        for gone in self.record.borrow().removed.iter().filter(|gone| gone.0 != DEFAULT) {
            all.remove(of_record(gone));
        }
        all.roles.extend(agreed.roles);
        all.users.extend(agreed.users);
        for user in all.users.values_mut() {
            *user = Rc::new(user.in_force(&all.roles, registry));
        }
        self.in_force.replace(all);
    }
}

impl Gateway {
    /// Returns the context for parsing ACL rules on this node.
    pub(crate) fn terms(&self) -> Terms<'_> {
        let all_channels = self.config.borrow().acl_pubsub_default();
        Terms::new(self.registry.catalogue(), all_channels)
    }

    /// Whether protected mode refuses `peer`: it is remote and the default user has no password.
    pub(crate) fn protected_mode_denies(&self, peer: IpAddr) -> bool {
        self.config.borrow().protected_mode()
            && self.users.default().admits_all()
            && !peer.to_canonical().is_loopback()
    }

    /// Sets a new or reset connection to the default user.
    pub(crate) fn greet(&self, session: &Session) {
        session.assume(self.users.default(), false);
    }

    /// Authenticates a client as the user named in its certificate. As in Redis, the client stays
    /// the default user if no such user is enabled.
    pub(crate) fn greet_by_name(&self, session: &Session, name: Vec<u8>) {
        if let Some(user) = self.users.get(&name).filter(|user| user.is_on) {
            return session.assume(user, true);
        }
        self.note_refusal(session, Reason::Auth, Context::TopLevel, (b"tls-cert".to_vec(), name));
    }

    /// Applies the topology's user record if it has changed.
    pub(crate) fn follow_users(&self) {
        let topology = self.cluster().topology();
        let known = self.users.record.borrow().version;
        let Some(record) = topology.users().filter(|record| record.version != known) else {
            return;
        };
        self.users.read(record, self.terms());
        self.users.put_in_force(&self.registry);
        self.apply_users();
    }

    /// Updates connected clients after an ACL change, and closes those that may not continue.
    fn apply_users(&self) {
        for session in self.sessions.list() {
            let name = session.user_name();
            match self.users.get(&name) {
                Some(user) if session.user().is_some_and(|known| known.is_same(&user)) => {}
                // Removing the password must not let in remote clients that were waiting for it.
                Some(_)
                    if !session.authenticated.get()
                        && self.protected_mode_denies(session.peer.ip()) =>
                {
                    dismiss(&session);
                }
                Some(user) => {
                    session.assume(user, session.authenticated.get());
                    check_subscriptions(&session);
                }
                None => dismiss(&session),
            }
        }
        self.end_denied_waits();
    }
}

/// Disconnects a client that is subscribed to a channel it may no longer access.
pub(crate) fn check_subscriptions(session: &Session) {
    let user = session.user();
    if user.is_some_and(|user| !Hub::may_stay(session, &user.rights)) {
        dismiss(session);
    }
}

/// Closes a client's connection after an ACL change. An asynchronous command in progress, which may
/// be the change itself, still gets its reply.
fn dismiss(session: &Session) {
    session.authenticated.set(false);
    session.is_free.set(false);
    if session.hold() == Hold::Later {
        session.is_dismissed.set(true);
    } else {
        session.kill();
    }
}
