//! ACL rules: an invalid rule changes nothing, and permissions make the same decisions after they
//! have been described and parsed again, as for the user record and the ACL file.
//!
//! An input has one rule per line. The first line is instead one string that serves as the key,
//! the channel and the first argument of the requests on which the decisions are compared.

use std::sync::LazyLock;

use quoris_engine::Args;
use quoris_engine::acl::{CommandCatalog, Permissions, RuleFormat};
use quoris_engine::commands;
use quoris_engine::spec::Flags;
use quoris_resp::Span;

use crate::lines;
use crate::replica::escape;

pub static CATALOG: LazyLock<CommandCatalog> =
    LazyLock::new(|| CommandCatalog::new(commands::all().map(|command| (command, false))));

pub fn check(input: &[u8]) -> bool {
    let mut lines = lines(input);
    let argument = lines.next().unwrap_or_default();
    let (mut permissions, mut accepted) = (Permissions::new(false), 0);
    for rule in lines.take(16) {
        let before = permissions.clone();
        match permissions.apply_rule(rule, &CATALOG, false) {
            Ok(()) => accepted += 1,
            Err(_) => assert_eq!(permissions, before, "an invalid rule has had an effect"),
        }
    }
    let description = permissions.describe(RuleFormat::Exact);
    let parsed = parse_description(&description);
    assert_eq!(escape(&parsed.describe(RuleFormat::Exact)), escape(&description));
    assert_same_decisions(&parsed, &permissions, argument);
    accepted > 0
}

/// Parses rules as a node parses its user record: they are separated by spaces, except that a
/// selector extends to the first word that ends with a parenthesis.
fn parse_description(description: &[u8]) -> Permissions {
    let (mut permissions, mut rule) = (Permissions::new(true), Vec::new());
    for word in description.split(|byte| *byte == b' ') {
        rule.extend_from_slice(word);
        if rule.starts_with(b"(") && !rule.ends_with(b")") {
            rule.push(b' ');
            continue;
        }
        let result = permissions.apply_rule(&std::mem::take(&mut rule), &CATALOG, true);
        assert_eq!(result, Ok(()), "in {}", escape(description));
    }
    permissions
}

/// Compares the decisions for every command, with `argument` for all of its arguments.
pub fn assert_same_decisions(left: &Permissions, right: &Permissions, argument: &[u8]) {
    let spans = [Span { start: 0, len: argument.len() as u32 }; 12];
    for (number, entry) in CATALOG.entries().iter().enumerate() {
        let spec = &entry.command.spec;
        let args = Args::new(argument, &spans[..(spec.arity.unsigned_abs() as usize).max(2)]);
        let [left, right] = [left, right].map(|it| it.check((number as u16, entry.command), &args));
        let is_same = left == right || spec.flags.has(Flags::INTERNAL);
        assert!(is_same, "the decisions for {} differ: {left:?}, {right:?}", entry.full_name());
    }
    for is_pattern in [false, true] {
        let [left, right] = [left, right].map(|it| it.allows_channel(argument, is_pattern));
        assert_eq!(left, right, "the decisions for the channel differ");
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let seeds = [
        "app:1\n+@all\n-@write\n+set\n~app:*\n&app:?",
        "key\n+@read\n-get\n+get|key\n%R~k[a-e]y\n%W~*\nallchannels",
        "a\nallcommands\n-object\n+object|encoding\n-xinfo|stream\nallkeys\nresetkeys\n%RW~*",
        "a\n(+get ~a &b)\n(\"~\\x61\" '+@string' -set)\nclearselectors\n(+@all ~* &*)",
        "a\nnocommands\n+@array\n+arget\nalldbs\n&*\nresetchannels\n+@stream\n-@slow",
    ];
    seeds.map(|seed| seed.as_bytes().to_vec()).into()
}
