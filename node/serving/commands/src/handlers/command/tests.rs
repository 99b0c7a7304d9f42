//! Compares `COMMAND INFO` with the recorded replies of redis-server 8.8, one line per command.

use quoris_resp::{Protocol, Reply, Writer};

use super::{info, info_line, lookup};

const TABLE: &str = include_str!("redis_8_8.txt");

/// Commands whose entry intentionally differs, and why.
const KNOWN_DIFFERENCES: &[(&str, &str)] = &[
    ("acl|deluser", "ACL changes are replicated to all nodes"),
    ("acl|save", "ACL changes are replicated to all nodes"),
    ("acl|setuser", "ACL changes are replicated to all nodes"),
    ("asking", "it is also allowed while loading or stale"),
    ("cluster|bumpepoch", "it is always rejected"),
    ("cluster|migration", "PAUSE and RESUME take fewer arguments"),
    ("cluster|reset", "scripts cannot call any CLUSTER subcommand"),
    ("exec", "it can have conditions, as in Valkey"),
    ("lolwut", "it reads no data"),
    ("migrate", "it does not write by itself"),
    ("move", "it deletes the source key"),
    ("object|help", "it needs no flags"),
    ("pfcount", "counting writes nothing"),
    ("pfdebug", "it may change the encoding of the value"),
    ("pfmerge", "the destination may get smaller registers"),
    ("pfselftest", "it reads no data"),
    ("psubscribe", "it is not subject to maxmemory"),
    ("ssubscribe", "it is not subject to maxmemory"),
    ("subscribe", "it is not subject to maxmemory"),
    ("waitaof", "it applies to one shard"),
    ("xackdel", "it changes no entry"),
];

#[test]
fn command_info_matches_redis() {
    let registry = crate::registry();
    let mut differences = Vec::new();
    for expected in TABLE.lines() {
        let name = expected.split(' ').next().unwrap_or_default();
        // `coverage.rs` checks which commands are missing.
        let Some(command) = lookup(&registry, name.as_bytes()) else { continue };
        let mut out = Vec::new();
        info::write_info(command, &mut Writer::new(&mut out, Protocol::Resp2));
        let reply =
            Reply::parse(&out).expect("the reply is valid RESP").expect("the reply is complete");
        let actual = info_line::line(&reply.0);
        let is_known = KNOWN_DIFFERENCES.iter().any(|(known_name, _)| *known_name == name);
        if (actual != expected) != is_known {
            differences.push(format!("- {expected}\n+ {actual}"));
        }
    }
    assert!(differences.is_empty(), "\n{}", differences.join("\n"));
}

#[test]
fn internal_commands_are_hidden() {
    let registry = crate::registry();
    assert!(lookup(&registry, b"quoris.setting").is_none());
    assert!(super::commands(&registry).all(|command| !command.full_name().starts_with("quoris.")));
}
