//! Credentials. One user name applies to all Quoris nodes for the whole run; an external Redis or
//! Valkey server can have its own.

use std::sync::OnceLock;

use crate::args::Side;

static USER: OnceLock<String> = OnceLock::new();

/// Sets the ACL user for all later connections to Quoris nodes.
pub fn set_user(user: Option<&str>) {
    if let Some(user) = user {
        USER.set(user.to_owned()).expect("the command line is read once");
    }
}

/// A user and its password.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// Whether the credentials are for the Quoris cluster or the external server.
    pub side: Side,
    user: Option<String>,
    password: Option<String>,
}

impl Credentials {
    /// Returns the credentials for Quoris nodes.
    pub fn for_cluster(password: Option<&str>) -> Credentials {
        Credentials {
            side: Side::Cluster,
            ..Credentials::for_external(USER.get().map(String::as_str), password)
        }
    }

    /// Returns credentials for an external Redis or Valkey server.
    pub fn for_external(user: Option<&str>, password: Option<&str>) -> Credentials {
        Credentials {
            side: Side::Redis,
            user: user.map(str::to_owned),
            password: password.map(str::to_owned),
        }
    }

    pub fn password(&self) -> Option<&str> {
        self.password.as_deref()
    }

    /// Returns the `AUTH` command to send after connecting, if one is needed.
    pub fn auth_command(&self) -> Option<Vec<&str>> {
        build_auth_command(self.user.as_deref(), self.password.as_deref())
    }
}

fn build_auth_command<'a>(
    user: Option<&'a str>,
    password: Option<&'a str>,
) -> Option<Vec<&'a str>> {
    match (user, password) {
        // A `nopass` user accepts any password.
        (Some(user), password) => Some(vec!["AUTH", user, password.unwrap_or_default()]),
        (None, Some(password)) => Some(vec!["AUTH", password]),
        (None, None) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::build_auth_command;

    #[test]
    fn auth_includes_user_only_if_given() {
        assert_eq!(build_auth_command(None, None), None);
        assert_eq!(build_auth_command(None, Some("pw")), Some(vec!["AUTH", "pw"]));
        assert_eq!(build_auth_command(Some("al"), Some("pw")), Some(vec!["AUTH", "al", "pw"]));
        assert_eq!(build_auth_command(Some("al"), None), Some(vec!["AUTH", "al", ""]));
    }
}
