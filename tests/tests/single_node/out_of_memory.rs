//! No command bypasses the out-of-memory check by keeping its arguments.
//!
//! The requests are generated from `COMMAND DOCS`, so a new command is covered without being
//! listed. For every string argument of every command, a node at its process memory limit receives
//! requests in which that argument is long and unique. Each request is repeated until the node's
//! memory stops growing, so a command that bypasses the check crashes it.

use quoris_resp::Reply;
use quoris_tests::client::{RespConnection, info, query, query_text, text};
use quoris_tests::node::Node;

use crate::single_node::command_table::map_get;
use crate::single_node::memory_limits::start_with_memory_limit;

/// Commands that would stop the node, make it read-only or connect to another server.
const EXCLUDED: [&str; 6] = ["shutdown", "replicaof", "slaveof", "psync", "failover", "migrate"];

/// Placeholders in a request: the long argument, and an existing key of the command's data type.
const LONG_PLACEHOLDER: &str = "<long>";
const KEY_PLACEHOLDER: &str = "<key>";

const REQUESTS_PER_ROUND: usize = 4;
const INITIAL_ARGUMENT_BYTES: usize = 32 << 10;
/// Stays below the large-request threshold, above which every request is checked anyway.
const ARGUMENT_BYTES_MAX: usize = 512 << 10;

/// Each request gets a key of its own, because it may rename, empty or delete it.
const KEYS_PER_TYPE: usize = 2000;
const CREATE_KEYS: &str = "for i = 0, ARGV[1] - 1 do
    redis.call('set', 'string:' .. i, 'm')
    redis.call('rpush', 'list:' .. i, 'm')
    redis.call('sadd', 'set:' .. i, 'm')
    redis.call('zadd', 'sorted-set:' .. i, 1, 'm')
    redis.call('hset', 'hash:' .. i, 'm', 'm')
    redis.call('xadd', 'stream:' .. i, '1-1', 'm', 'm')
    redis.call('xgroup', 'create', 'stream:' .. i, 'm', 0)
    redis.call('xreadgroup', 'group', 'm', 'm', 'streams', 'stream:' .. i, '>')
end";
const TYPES: [&str; 6] = ["string", "list", "set", "sorted-set", "hash", "stream"];

/// One argument in the reply to `COMMAND DOCS`.
#[derive(Clone, Copy)]
struct DocNode<'r>(&'r Reply);

impl<'r> DocNode<'r> {
    fn children(self) -> impl Iterator<Item = DocNode<'r>> {
        map_get(self.0, "arguments")
            .and_then(Reply::as_slice)
            .unwrap_or_default()
            .iter()
            .map(DocNode)
    }

    fn field(self, name: &str) -> &'r str {
        map_get(self.0, name).and_then(Reply::as_str).unwrap_or_default()
    }

    fn is_optional(self) -> bool {
        let flags = map_get(self.0, "flags").and_then(Reply::as_slice).unwrap_or_default();
        flags.iter().any(|flag| flag.as_str() == Some("optional"))
    }

    /// The key, string and pattern arguments at any depth below this one.
    fn string_arguments(self) -> Vec<DocNode<'r>> {
        match self.field("type") {
            "key" | "string" | "pattern" => vec![self],
            _ => self.children().flat_map(DocNode::string_arguments).collect(),
        }
    }

    fn contains(self, target: DocNode<'_>) -> bool {
        self.string_arguments().iter().any(|argument| std::ptr::eq(argument.0, target.0))
    }

    /// Appends the required arguments and those that lead to `target`, which becomes
    /// [`LONG_PLACEHOLDER`]. `with_flags` adds the optional tokens that take no value.
    fn expand(self, target: DocNode<'_>, with_flags: bool, request: &mut Vec<&'r str>) {
        let (kind, name) = (self.field("type"), self.field("name"));
        if self.is_optional() && !self.contains(target) && !(with_flags && kind == "pure-token") {
            return;
        }
        request.extend(map_get(self.0, "token").and_then(Reply::as_str));
        match kind {
            _ if std::ptr::eq(self.0, target.0) => request.push(LONG_PLACEHOLDER),
            "pure-token" => {}
            "oneof" => {
                let chosen = self.children().find(|child| child.contains(target));
                let chosen = chosen
                    .or_else(|| self.children().next())
                    .expect("a oneof argument has an alternative");
                chosen.expand(target, with_flags, request);
            }
            "" | "block" => self.children().for_each(|it| it.expand(target, with_flags, request)),
            "key" => request.push(KEY_PLACEHOLDER),
            "double" if name == "timeout" => request.push("0.001"),
            "string" if matches!(name, "id" | "start" | "min-idle-time") => {
                request.push(if name == "id" { "1-1" } else { "0" })
            }
            "string" | "pattern" => request.push("m"),
            _ => request.push("1"),
        }
    }
}

/// Returns the data type and the arguments of every generated request.
fn templates(docs: &Reply) -> Vec<(&str, Vec<&str>)> {
    let mut templates = Vec::new();
    for pair in docs.as_slice().expect("the reply is an array").chunks(2) {
        let (name, command) =
            (pair[0].as_str().expect("the command name is a string"), DocNode(&pair[1]));
        if EXCLUDED.contains(&name) {
            continue;
        }
        templates.extend(map_get(command.0, "subcommands").into_iter().flat_map(self::templates));
        let data_type = TYPES.into_iter().find(|it| *it == command.field("group"));
        for target in command.string_arguments() {
            for with_flags in [false, true] {
                let mut request: Vec<&str> = name.split('|').collect();
                command.expand(target, with_flags, &mut request);
                templates.push((data_type.unwrap_or("string"), request));
            }
        }
    }
    templates.dedup();
    templates
}

/// Starts a node with the keys of [`CREATE_KEYS`] and no memory left for writes.
fn start_node_at_memory_limit() -> Node {
    let node = start_with_memory_limit(400, &["--appendfsync", "no"]);
    let mut conn = RespConnection::connect(node.address()).unwrap();
    let created = conn.call(&["EVAL", CREATE_KEYS, "0", &KEYS_PER_TYPE.to_string()]).unwrap();
    assert_eq!(created.as_error(), None);
    for number in 0.. {
        let reply = conn.call(&["SETRANGE", &format!("fill:{number}"), "250000", "x"]).unwrap();
        if text(&reply).starts_with("OOM") {
            break;
        }
    }
    node
}

#[test]
fn no_command_bypasses_the_memory_check() {
    let node = start_node_at_memory_limit();
    let docs = query(node.address(), "COMMAND DOCS").unwrap();
    let templates = templates(&docs);
    assert!(templates.len() > 500, "{}", templates.len());
    let mut sequence = 0;
    for (data_type, template) in templates {
        let used_memory = || -> u64 {
            let used = info(node.address(), "used_memory");
            used.unwrap_or_else(|| panic!("{template:?} stopped the node:\n{}", node.log()))
        };
        let mut conn = RespConnection::connect(node.address()).unwrap();
        let (mut argument_bytes, mut before) = (INITIAL_ARGUMENT_BYTES, used_memory());
        loop {
            for _ in 0..REQUESTS_PER_ROUND {
                sequence += 1;
                let key = format!("{data_type}:{}", sequence % KEYS_PER_TYPE);
                // A valid name, and a valid script because it is a Lua comment.
                let long = format!("--{sequence}{}", "n".repeat(argument_bytes));
                let substitute = |arg| match arg {
                    LONG_PLACEHOLDER => &long,
                    KEY_PLACEHOLDER => &key,
                    other => other,
                };
                // Closing the connection is also a valid rejection.
                drop(conn.call(&template.iter().copied().map(substitute).collect::<Vec<_>>()));
            }
            let after = used_memory();
            if after < before + (REQUESTS_PER_ROUND * argument_bytes / 2) as u64 {
                break;
            }
            (argument_bytes, before) = ((argument_bytes * 2).min(ARGUMENT_BYTES_MAX), after);
        }
    }
    assert_eq!(query_text(node.address(), "STRLEN fill:0"), "250001");
}
