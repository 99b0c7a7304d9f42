//! ACL users and roles, and the parsing and formatting of their rules.
//!
//! | module | purpose |
//! |---|---|
//! | [`user`] | one user |
//! | [`role`] | permissions shared by several users |
//! | [`table`] | users and roles by name |
//! | [`local`] | users from this node's configuration |

mod local;
mod role;
mod table;
mod user;

pub use self::local::{AclConfigError, load_configured, read_file};
pub use self::role::Role;
pub use self::table::{AclTable, parse_record_key, record_key};
pub use self::user::{DEFAULT_USER, ROLES_PREFIX, RuleContext, RuleError, User, join_selectors};
