//! The user of a connection, and whether the client has authenticated.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use crate::session::unauthenticated::UnauthenticatedGuard;
use crate::users::{DEFAULT_USER, User};

/// Which commands a client may run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Access {
    #[default]
    Unauthenticated,
    /// The user's ACL rules are checked for each command.
    Restricted,
    /// The user may run every command, so ACL checks are skipped.
    Unrestricted,
}

/// The authentication state of a client.
#[derive(Default)]
pub struct Auth {
    access: Cell<Access>,
    /// `None` until the connection has been set up.
    user: RefCell<Option<Rc<User>>>,
    /// Present until the client authenticates for the first time.
    pub guard: RefCell<Option<UnauthenticatedGuard>>,
    /// An ACL change has revoked its access. The connection closes after the current command's
    /// reply.
    pub(crate) is_revoked: Cell<bool>,
    /// It has authenticated with `sentinel-password`.
    pub(crate) used_sentinel_password: Cell<bool>,
}

impl Auth {
    /// Only for [`Acl::set_user`](crate::acl::Acl::set_user).
    pub(crate) fn set_user(&self, user: Rc<User>, is_authenticated: bool) {
        self.access.set(if !is_authenticated && !user.is_passwordless() {
            Access::Unauthenticated
        } else if user.is_unlimited() {
            Access::Unrestricted
        } else {
            Access::Restricted
        });
        *self.user.borrow_mut() = Some(user);
        if self.is_authenticated() {
            self.guard.take();
        }
    }

    /// Authenticates a client of the Sentinel port, which checks its own commands, or revokes that.
    pub(crate) fn set_sentinel_access(&self, is_authenticated: bool) {
        self.access.set(if is_authenticated {
            Access::Restricted
        } else {
            Access::Unauthenticated
        });
        if is_authenticated {
            self.guard.take();
        }
    }

    /// Sets the user of a proxy, whose gateway has checked its commands. Only its scripts are
    /// restricted.
    pub(crate) fn set_checked_user(&self, user: Rc<User>) {
        self.access.set(Access::Unrestricted);
        *self.user.borrow_mut() = Some(user);
    }

    #[inline]
    pub fn is_authenticated(&self) -> bool {
        self.access.get() != Access::Unauthenticated
    }

    /// Whether it has authenticated as a user without restrictions.
    #[inline]
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.access.get() == Access::Unrestricted
    }

    /// Has every command checked until the user is set again.
    pub(crate) fn restrict(&self) {
        if self.is_unrestricted() {
            self.access.set(Access::Restricted);
        }
    }

    /// Rejects all further commands that require authentication.
    pub(crate) fn deauthenticate(&self) {
        self.access.set(Access::Unauthenticated);
    }

    pub(crate) fn user(&self) -> Option<Rc<User>> {
        self.user.borrow().clone()
    }

    pub fn user_name(&self) -> Vec<u8> {
        self.user.borrow().as_ref().map_or_else(|| DEFAULT_USER.to_vec(), |user| user.name.clone())
    }
}
