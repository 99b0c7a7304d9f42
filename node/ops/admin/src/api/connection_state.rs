//! Commands that change the state of their connection, and how long they need it.

use super::node_connection::Command;

/// They have no effect on a connection that ends with its request.
const STATEFUL: &[&str] = &[
    "asking",
    "client caching",
    "client capa",
    "client no-evict",
    "client no-touch",
    "client setinfo",
    "client setname",
    "hello",
    "multi",
    "readonly",
    "readwrite",
    "select",
    "watch",
];

/// After these, commands and replies no longer alternate.
const STREAMING: &[&str] = &[
    "client reply",
    "client tracking",
    "monitor",
    "psubscribe",
    "psync",
    "punsubscribe",
    "replconf",
    "ssubscribe",
    "subscribe",
    "sunsubscribe",
    "sync",
    "unsubscribe",
];

/// Whether `command` starts with one of `names`, each of which may include a subcommand.
pub(super) fn is_one_of(command: &[Vec<u8>], names: &[&str]) -> bool {
    names.iter().any(|name| {
        let mut args = command.iter();
        name.split(' ')
            .all(|word| args.next().is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes())))
    })
}

/// Explains why not even a lasting connection of the dashboard can run `command`.
pub(super) fn refusal(command: &Command) -> Option<&'static str> {
    let has_login = command.iter().any(|arg| arg.eq_ignore_ascii_case(b"auth"));
    if is_one_of(command, &["auth", "reset"]) || is_one_of(command, &["hello"]) && has_login {
        return Some("this command would change the user: log out instead");
    }
    is_one_of(command, STREAMING)
        .then_some("this command does not have exactly one reply: use redis-cli")
}

/// Like [`refusal`], for a connection that ends with its request.
pub(super) fn refusal_for_one_request(command: &Command) -> Option<&'static str> {
    let needs_connection = || {
        is_one_of(command, STATEFUL).then_some(
            "this command needs a lasting connection: use the console without selecting a node",
        )
    };
    refusal(command).or_else(needs_connection)
}
