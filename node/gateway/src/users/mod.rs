//! Users: who clients are, and what they may do.
//!
//! ```text
//! user lines, aclfile, requirepass    what this node was told                        its own
//! the topology's record               what ACL SETUSER and its kin have changed      the cluster's
//! ```
//!
//! A cluster has one set of users. What anybody changes on any node stands in the topology, and is in
//! force on every node as soon as it has heard of it, also for clients that are connected. A node's own
//! configuration adds the users that the cluster knows nothing about.
//!
//! | | |
//! |---|---|
//! | [`user`] | one user: rules in, rules out |
//! | [`role`] | rights that users share |
//! | [`roster`] | all of both, by name |
//! | [`change`] | from a request to a record that the cluster has agreed upon |
//! | [`own`] | what this node was told |
//! | [`rights`] | checks of what clients ask for |
//! | [`log`] | who was refused what |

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

/// The users that are in force on this node.
pub(crate) struct Users {
    in_force: RefCell<Roster>,
    /// Those of its own configuration.
    own: Roster,
    /// Those of the cluster's record.
    agreed: RefCell<Roster>,
    /// That record.
    record: RefCell<Arc<quoris_topology::Users>>,
    pub(crate) log: Log,
}

impl Users {
    /// What the node was told.
    ///
    /// # Errors
    /// What is wrong with that.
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

    /// The user of this name.
    pub(crate) fn get(&self, name: &[u8]) -> Option<Rc<User>> {
        self.roster().users.get(name).cloned()
    }

    /// The user of clients that have not said who they are.
    pub(crate) fn default(&self) -> Rc<User> {
        self.get(DEFAULT).expect("nobody can remove it")
    }

    /// All of them, and the roles.
    pub(crate) fn roster(&self) -> Ref<'_, Roster> {
        self.in_force.borrow()
    }

    /// The version of the cluster's user record that is in force; 0 if there is none.
    pub(crate) fn version(&self) -> u64 {
        self.record.borrow().version
    }

    /// Whether somebody has said anything about users, beside a password for the default one.
    pub(crate) fn are_told(&self, config: &Config) -> bool {
        self.record.borrow().version > 0 || !config.users().is_empty()
    }

    /// Reads what has changed in the cluster's record.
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
                tracing::error!("{shown} may do nothing, since its rules cannot be read: {wrong}");
                // If it is the name that is wrong, nobody has it.
                let _ = agreed.add((holder, name), [], terms);
            }
        }
    }

    /// Lays the cluster's word over the node's own.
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
    /// What rules mean here.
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

    /// A client has connected, or wants to begin anew.
    pub(crate) fn greet(&self, session: &Session) {
        session.assume(self.users.default(), false);
    }

    /// A client has shown a certificate for this name. Like Redis, it stays who it is if that is no user
    /// who may connect.
    pub(crate) fn greet_by_name(&self, session: &Session, name: Vec<u8>) {
        if let Some(user) = self.users.get(&name).filter(|user| user.is_on) {
            return session.assume(user, true);
        }
        self.note_refusal(session, Reason::Auth, Context::TopLevel, (b"tls-cert".to_vec(), name));
    }

    /// The cluster may have changed its users.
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

    /// Makes the users that are in force those of the clients that are connected.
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

/// Disconnects a client that has subscribed to what it may not hear any more.
pub(crate) fn check_subscriptions(session: &Session) {
    let user = session.user();
    if user.is_some_and(|user| !Hub::may_stay(session, &user.rights)) {
        dismiss(session);
    }
}

/// Closes the connection of a client that may not go on. One that waits for the answer to a command,
/// which may be the one that has brought this about, gets that.
fn dismiss(session: &Session) {
    session.authenticated.set(false);
    session.is_free.set(false);
    if session.hold() == Hold::Later {
        session.is_dismissed.set(true);
    } else {
        session.kill();
    }
}
