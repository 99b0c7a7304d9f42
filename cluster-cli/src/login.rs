//! Who the tool is to the nodes. It is one user for as long as it runs, whatever it talks to; only to a
//! Redis or Valkey it may be another.

use std::sync::OnceLock;

use crate::args::Side;

static USER: OnceLock<String> = OnceLock::new();

/// Is this user from here on, and not the default one.
pub fn begin(user: Option<&str>) {
    if let Some(user) = user {
        USER.set(user.to_owned()).expect("the command line is read once");
    }
}

/// A user and its password.
#[derive(Clone, Debug)]
pub struct Login {
    /// Where it is that.
    pub side: Side,
    user: Option<String>,
    password: Option<String>,
}

impl Login {
    /// The user that the tool is to the nodes.
    pub fn own(password: Option<&str>) -> Login {
        Login { side: Side::Cluster, ..Login::new(USER.get().map(String::as_str), password) }
    }

    /// Somebody at a Redis or Valkey.
    pub fn new(user: Option<&str>, password: Option<&str>) -> Login {
        Login {
            side: Side::Old,
            user: user.map(str::to_owned),
            password: password.map(str::to_owned),
        }
    }

    /// The password, if there is one.
    pub fn password(&self) -> Option<&str> {
        self.password.as_deref()
    }

    /// What to say before anything else, if anything.
    pub fn words(&self) -> Option<Vec<&str>> {
        command(self.user.as_deref(), self.password.as_deref())
    }
}

fn command<'a>(user: Option<&'a str>, password: Option<&'a str>) -> Option<Vec<&'a str>> {
    match (user, password) {
        // A user may need no password, and then takes any.
        (Some(user), password) => Some(vec!["AUTH", user, password.unwrap_or_default()]),
        (None, Some(password)) => Some(vec!["AUTH", password]),
        (None, None) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::command;

    #[test]
    fn a_user_is_named_only_if_it_is_another_one() {
        assert_eq!(command(None, None), None);
        assert_eq!(command(None, Some("pw")), Some(vec!["AUTH", "pw"]));
        assert_eq!(command(Some("al"), Some("pw")), Some(vec!["AUTH", "al", "pw"]));
        assert_eq!(command(Some("al"), None), Some(vec!["AUTH", "al", ""]));
    }
}
