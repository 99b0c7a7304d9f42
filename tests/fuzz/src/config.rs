//! Configuration files: a file is rejected with an error, or yields a configuration that
//! `CONFIG REWRITE` preserves and whose values `CONFIG SET` accepts as `CONFIG GET` shows them.
//!
//! An input is the contents of a file.

use std::fs;

use quoris_config::table::DIRECTIVES;
use quoris_config::{Config, Mutability};

use crate::{lines, words};

pub fn check(input: &[u8]) -> bool {
    if lines(input).filter_map(|line| words(line).into_iter().next()).any(reads_another_file) {
        return false;
    }
    let dir = tempfile::tempdir().expect("failed to create a directory");
    let path = dir.path().join("quoris.conf");
    fs::write(&path, input).expect("failed to write the file");
    let Ok(config) = Config::load(Some(&path), &[]) else { return false };

    // The first rewrite updates the lines of the input, and the second one appends all lines.
    for _ in 0..2 {
        config.rewrite().expect("failed to rewrite the file");
        let reloaded = Config::load(Some(&path), &[]).expect("a rewritten file must load");
        assert_same(&reloaded, &config);
        fs::write(&path, "").expect("failed to empty the file");
    }

    let mut copy = config.clone();
    for directive in DIRECTIVES.iter().filter(|it| it.mutability == Mutability::Runtime) {
        let Some(value) = config.explicit_value(directive.name) else { continue };
        let result = copy.set(&[(directive.name.as_bytes(), value.as_bytes())], true);
        // The port of a process with several nodes cannot be changed.
        assert!(result.is_ok() || config.nodes() > 1, "{} {value:?}: {result:?}", directive.name);
    }
    assert_same(&copy, &config);
    for node in config.into_node_configs().unwrap_or_default() {
        let ports = node.process_ports();
        assert!(ports.is_none_or(|ports| ports.len() == usize::from(node.nodes())));
    }
    true
}

/// The result of such a line would depend on the machine.
fn reads_another_file(mut name: Vec<u8>) -> bool {
    name.make_ascii_lowercase();
    matches!(
        &name[..],
        b"include" | b"requirepass-file" | b"masterauth-file" | b"otlp-headers-file"
    )
}

pub fn assert_same(left: &Config, right: &Config) {
    for name in DIRECTIVES.iter().map(|directive| directive.name) {
        assert_eq!(left.format_value(name), right.format_value(name), "{name} differs");
    }
    assert_eq!(left.users(), right.users());
}

/// Sets every directive to its default, a few per file.
pub fn seeds() -> Vec<Vec<u8>> {
    let line = |directive: &quoris_config::Directive| {
        format!("{} \"{}\"\n", directive.name, directive.format_value(&directive.default_value()))
    };
    let files = DIRECTIVES.chunks(4).map(|chunk| chunk.iter().map(line).collect::<String>());
    let others = [
        "# Comment\nuser al on >pw ~* +@all\nrole r '(+get ~a)'\nrename-command KEYS \"\"\n",
        "save 60 1\nsave 900 10\nmaxmemory 1gb\nmaxmemory-clients 10%\nnotify-keyspace-events KEA\n",
        "nodes 3\nport 7000\nbind 127.0.0.1 -::1\nclient-output-buffer-limit pubsub 1mb 1k 9\n",
        "otlp-endpoint http://localhost:4318\notlp-headers a=b,c=%20\nrequirepass \"a\\x01\\\"\"\n",
    ];
    files.chain(others.map(String::from)).map(String::into_bytes).collect()
}
