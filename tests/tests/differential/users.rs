//! Differential test of ACL rules: for random rules, the node and redis-server return the same
//! errors, describe users identically, and grant the same permissions.

use std::fmt::Write as _;

use quoris_resp::Reply;
use quoris_tests::client::{RespConnection, text};
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;
use quoris_tests::seeds;
use quoris_tests::seeds::Random;

/// The default total number of rules.
const RULES: u64 = 400;
const RULES_PER_USER: u64 = 12;

const COMMANDS: &[&str] = &[
    "get",
    "set",
    "mget",
    "del",
    "rename",
    "copy",
    "eval",
    "publish",
    "subscribe",
    "psubscribe",
    "sort",
    "select",
    "config|get",
    "config|set",
    "client|list",
    "object|encoding",
    "object",
    "config",
    "xread",
    "xgroup|create",
    "memory|usage",
    "auth",
    "ping",
    "function",
    "bitfield",
    "zunionstore",
];
const CATEGORIES: &[&str] = &[
    "all",
    "read",
    "write",
    "string",
    "hash",
    "list",
    "keyspace",
    "admin",
    "fast",
    "slow",
    "dangerous",
    "connection",
    "pubsub",
    "scripting",
    "transaction",
    "nosuch",
];
const PATTERNS: &[&str] = &["a", "b", "a*", "*", "*b", "a?", "", "[ab]*", "ab"];
const OTHER_RULES: &[&str] = &[
    "on",
    "off",
    "nopass",
    "resetpass",
    "reset",
    "allkeys",
    "resetkeys",
    "allchannels",
    "resetchannels",
    "allcommands",
    "nocommands",
    "clearselectors",
    "sanitize-payload",
    "skip-sanitize-payload",
    ">pw",
    "<pw",
    "#nodigest",
    "!nodigest",
    ">other",
    "nosuch",
    "(",
    ")",
    "()",
    "%~a",
    "%X~a",
    "+",
    "-",
    "~",
    "+get|first",
    "-get|first",
    "+config|get|first",
    "+config|nosuch",
    "+nosuch",
    "+get|",
    "%RW~ab",
    "!30c952fab122c3f9759f02a6d95c3758b246b4fee239957b2d4fee46e26170c4",
];
const REQUESTS: &[&str] = &[
    "get a",
    "get b",
    "get ab",
    "get first",
    "set a 1",
    "set b 1 get",
    "mget a b ab",
    "copy a b",
    "copy b a",
    "eval x 2 a b",
    "publish a m",
    "publish b m",
    "subscribe a b",
    "psubscribe a*",
    "psubscribe a",
    "select 1",
    "config get x",
    "config set x y",
    "client list",
    "object encoding a",
    "xread streams a 0",
    "bitfield a get u8 0",
    "bitfield a set u8 0 1",
    "zunionstore a 1 b",
    "auth x",
    "ping",
    "sort a store b",
    "nosuch",
    "get",
    "config",
    "config nosuch",
    "function list",
];

/// A seeded generator of ACL rules.
struct RuleGenerator(Random);

impl RuleGenerator {
    fn pick(&mut self, candidates: &[&'static str]) -> &'static str {
        candidates[self.0.below(candidates.len())]
    }

    fn rule(&mut self) -> String {
        let sign = if self.0.below(3) == 0 { '-' } else { '+' };
        match self.0.below(10) {
            0..3 => format!("{sign}{}", self.pick(COMMANDS)),
            3..5 => format!("{sign}@{}", self.pick(CATEGORIES)),
            5..7 => format!("{}{}", self.pick(&["~", "%R~", "%W~", "%rw~"]), self.pick(PATTERNS)),
            7 => format!("&{}", self.pick(PATTERNS)),
            8 => {
                let rules: Vec<_> = (0..self.0.below(4)).map(|_| self.selector_rule()).collect();
                format!("({})", rules.join(" "))
            }
            _ => self.pick(OTHER_RULES).to_owned(),
        }
    }

    /// Returns a rule that is valid inside a selector.
    fn selector_rule(&mut self) -> String {
        let rules = [
            format!("+{}", self.pick(COMMANDS)),
            format!("-@{}", self.pick(CATEGORIES)),
            format!("+@{}", self.pick(CATEGORIES)),
            format!("~{}", self.pick(PATTERNS)),
            format!("&{}", self.pick(PATTERNS)),
        ];
        rules[self.0.below(rules.len())].clone()
    }
}

/// How much of a user's description must match.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Strictness {
    Full,
    /// Only passwords, keys and channels: before Redis 7.2, commands were listed in another order
    /// and some had other categories.
    Partial,
}

/// Returns the parts of an `ACL GETUSER` reply that must match.
fn comparable_fields(reply: &Reply, strictness: Strictness) -> String {
    let mut text = format!("{reply:?}");
    if strictness == Strictness::Partial {
        let fields = reply.as_slice().unwrap_or_default().chunks_exact(2);
        let is_compared = |name: &str| matches!(name, "passwords" | "keys" | "channels");
        text.clear();
        for pair in fields.filter(|pair| is_compared(pair[0].as_str().unwrap_or_default())) {
            let _ = write!(text, "{pair:?}");
        }
    }
    text
}

fn compare(node: &Node, server: &Redis, strictness: Strictness) {
    let seed = seeds::range(1, 1).start;
    let mut generator = RuleGenerator(Random(seed));
    let [mut node_conn, mut server_conn] = [node.address(), server.address()]
        .map(|address| RespConnection::connect(address).expect("failed to connect"));
    let mut call_both = |args: &[&str]| {
        [&mut node_conn, &mut server_conn].map(|conn| conn.call(args).expect("the server replies"))
    };
    let mut history = Vec::new();
    for round in 0..seeds::count("RULES", RULES) {
        let name = format!("user{}", round / RULES_PER_USER);
        let rule = generator.rule();
        if strictness == Strictness::Partial && rule.contains('@') && !rule.contains("@all") {
            continue;
        }
        // Redis 7.0 accepts a key pattern without a permission (CVE-2024-51741).
        if strictness == Strictness::Partial && (rule.contains("%~") || rule.ends_with('%')) {
            continue;
        }
        if round % RULES_PER_USER == 0 {
            history.clear();
        }
        history.push(rule.clone());
        let context = format!("seed {seed}, {name}: {history:?}");
        let [actual, expected] = call_both(&["ACL", "SETUSER", &name, &rule]);
        assert_eq!(actual, expected, "{context}");
        let [actual, expected] = call_both(&["ACL", "GETUSER", &name]);
        assert_eq!(
            comparable_fields(&actual, strictness),
            comparable_fields(&expected, strictness),
            "{context}"
        );
        for _ in 0..6 {
            let request = generator.pick(REQUESTS);
            let args: Vec<_> =
                ["ACL", "DRYRUN", &name].into_iter().chain(request.split(' ')).collect();
            let [actual, expected] = call_both(&args).map(|reply| text(&reply));
            // Before 7.2, the user was not named.
            let expected = expected.replace("This user has", &format!("User {name} has"));
            assert_eq!(actual, expected, "{context}: {request}");
        }
    }
    if strictness == Strictness::Full {
        let [actual, expected] = call_both(&["ACL", "LIST"]);
        assert_eq!(actual, expected);
    }
}

#[test]
fn acl_rules_match_redis() {
    let node = Node::start(&["--appendfsync", "no"]);
    compare(&node, &Redis::start(&[]), Strictness::Partial);
    let node = Node::start(&["--appendfsync", "no"]);
    let newer = Redis::start_newest(&[]);
    compare(&node, &newer, Strictness::Full);
}
