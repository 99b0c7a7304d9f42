//! Commands that change only the state of their connection.
//!
//! Each API request has its own connection. A request is refused if it would report success for
//! state that is then discarded, because the caller's next request would rely on that state.

const COMMANDS: [&str; 10] = [
    "asking",
    "auth",
    "hello",
    "multi",
    "readonly",
    "readwrite",
    "replconf",
    "reset",
    "select",
    "watch",
];
const CLIENT_SUBCOMMANDS: [&str; 8] =
    ["caching", "capa", "no-evict", "no-touch", "reply", "setinfo", "setname", "tracking"];

fn is_one_of(arg: Option<&Vec<u8>>, names: &[&str]) -> bool {
    arg.is_some_and(|arg| names.iter().any(|name| arg.eq_ignore_ascii_case(name.as_bytes())))
}

pub(crate) fn is_changed_by(command: &[Vec<u8>]) -> bool {
    is_one_of(command.first(), &COMMANDS)
        || is_one_of(command.first(), &["client"]) && is_one_of(command.get(1), &CLIENT_SUBCOMMANDS)
}

/// Returns the name of a command whose effect no later command of the request uses.
pub(crate) fn find_discarded(commands: &[Vec<Vec<u8>>]) -> Option<&Vec<u8>> {
    let (mut unused, mut is_in_multi) = (None, false);
    for command in commands {
        let name = command.first();
        if is_changed_by(command) {
            if is_in_multi {
                return name;
            }
            (unused, is_in_multi) = (name, is_one_of(name, &["multi"]));
        } else if !is_in_multi || is_one_of(name, &["exec", "discard"]) {
            (unused, is_in_multi) = (None, false);
        }
    }
    unused
}
