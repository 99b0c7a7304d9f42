//! The keys on which the search runs its requests: for each type, values that are large in different
//! ways, and many small ones.

use quoris_engine::spec::Group;

use super::{joined, object, run};
use crate::support::reply::Reply;
use crate::support::session::Session;

/// Holds the original of every key.
const TEMPLATE_DB: u16 = 15;
/// Also holds the documents that the queries of search find.
pub const DOCUMENT_DB: u16 = TEMPLATE_DB;

#[derive(Clone, Copy, Debug)]
pub struct Scale {
    /// The number of elements of a large value.
    pub elements: usize,
    /// How often a request can repeat an argument.
    pub repetitions: usize,
    /// How often a filter can repeat a test, and a regular expression an atom.
    pub filter_repetitions: usize,
}

/// The keys for the commands of a group. `%n` stands for the number of a repetition.
pub fn keys(group: Group) -> &'static [&'static str] {
    match group {
        Group::String | Group::Bitmap => &["string", "string:%n", "absent"],
        Group::HyperLogLog => &["hll", "hll:%n", "absent"],
        Group::List => &["list", "list:long", "list:equal", "list:%n", "absent"],
        Group::Set => &["set", "set:long", "set:%n", "timed:%n", "absent"],
        Group::SortedSet | Group::Geo => &["zset", "zset:long", "zset:%n", "set", "absent"],
        Group::Hash => &["hash", "hash:long", "hash:%n", "absent"],
        Group::Stream => &["stream", "stream:groups", "stream:long", "stream:%n", "absent"],
        Group::Bloom => &["bloom", "bloom:layers", "absent"],
        Group::Suggestion => &["suggestions", "absent"],
        Group::Json => &[
            "json:array",
            "json:objects",
            "json:object",
            "json:deep",
            "json:strings",
            "json:patterns",
            "json:%n",
            "absent",
        ],
        _ => &["list", "list:equal", "set:long", "zset", "json:objects", "string:%n", "absent"],
    }
}

fn commands(Scale { elements, repetitions, filter_repetitions }: Scale) -> Vec<String> {
    let each = |template: &str| joined(elements, " ", |n| template.replace("%n", &n.to_string()));
    let long = |template: &str| {
        joined(10, " ", |n| template.replace("%n", &format!("{}{n}", "a".repeat(2 * elements))))
    };
    let array = |item: &str| format!("[{}]", joined(elements, ",", |_| item.into()));
    let mut lines = vec![
        format!("SET string {}", "a".repeat(20 * elements)),
        format!("SET weight:e {}", "0".repeat(20 * elements)),
        format!("PFADD hll {}", each("%n")),
        format!("RPUSH list {}", each("%n")),
        format!("RPUSH list:long {}", long("%n")),
        format!("RPUSH list:equal {}", each("e")),
        format!("SADD set {}", each("e%n")),
        format!("SADD set:long {}", long("%n")),
        format!("GEOADD zset {}", each("1.%n 1 e%n")),
        format!("GEOADD zset:long {}", long("1 1 %n")),
        format!("HSET hash {}", each("e%n 1")),
        format!("HSET hash:long {} e0 {}", long("%n 1"), "1".repeat(20 * elements)),
        format!("XADD stream:long 1-0 {}", long("f %n")),
        format!("BF.MADD bloom {}", each("%n")),
        format!(
            "BF.INSERT bloom:layers CAPACITY 1 EXPANSION 1 ITEMS {}",
            joined(200, " ", |n| n.to_string())
        ),
        format!("JSON.SET json:array $ {}", array("1.5")),
        format!("JSON.SET json:objects $ {}", array("{}")),
        format!("JSON.SET json:object $ {}", object(elements)),
        format!(
            "JSON.SET json:deep $ {}{}{}",
            r#"{"m0":"#.repeat(100),
            array("1"),
            "}".repeat(100)
        ),
        format!("JSON.SET json:strings $ [{}]", long("\"%n\"").replace(' ', ",")),
        format!(
            "JSON.SET json:patterns $ [{}]",
            joined(filter_repetitions, ",", |n| format!(
                r#"{{"s":"x","p":"(?i)[\\s\\S]\\pL{n}"}}"#
            ))
        ),
    ];
    lines.extend((1..=elements).map(|n| format!("FT.SUGADD suggestions e{n} {n}")));
    for key in ["stream", "stream:groups"] {
        lines.extend((1..=elements).map(|n| format!("XADD {key} {n}-0 f 1")));
    }
    for key in ["stream", "stream:groups", "stream:long"] {
        lines.push(format!("XGROUP CREATE {key} g 0"));
        lines.push(format!("XREADGROUP GROUP g c STREAMS {key} >"));
    }
    for n in 0..repetitions {
        let members = joined(20, " ", |member| format!("t{n}:{member}"));
        lines.extend([
            format!("SET string:{n} {n}"),
            format!("PFADD hll:{n} {n}"),
            format!("RPUSH list:{n} {n}"),
            format!("SADD set:{n} e{n} {members}"),
            format!("SADD timed:{n} e{n} {members}"),
            format!("SEXPIRE timed:{n} 1000000 MEMBERS 1 e{n}"),
            format!("ZADD zset:{n} 1 e{n}"),
            format!("HSET hash:{n} e{n} 1"),
            format!("XADD stream:{n} 1-0 f 1"),
            format!("XGROUP CREATE stream:{n} g 0"),
            format!("XGROUP CREATE stream:groups g{n} $"),
            format!(r#"JSON.SET json:{n} $ ["x",{{}}]"#),
        ]);
    }
    lines
}

/// Small documents, of which the first has a long word and many occurrences of another.
fn documents(Scale { elements, .. }: Scale) -> impl Iterator<Item = String> {
    (0..elements).map(|n| {
        let more = format!("{}{}", "common-".repeat(200), "a".repeat(200));
        let text = format!("word{n}-common-{}", if n == 0 { &more } else { "" });
        format!(
            r#"JSON.SET doc:{n} $ {{"t":"{text}","g":"tag{n}","n":{n},"p":"1,1","v":[1,{}]}}"#,
            n % 100
        )
    })
}

/// Returns a session whose database 0 has all keys.
pub fn session(scale: Scale) -> Session {
    let (mut session, lines) = (Session::new(1), commands(scale));
    session.db = DOCUMENT_DB;
    documents(scale).for_each(|line| drop(run(&mut session, &line)));
    for db in [TEMPLATE_DB, 0] {
        session.db = db;
        for line in &lines {
            let reply = run(&mut session, line);
            assert!(!matches!(reply, Reply::Error(_)), "{line:.80}: {reply:?}");
        }
    }
    session
}

/// Gives the keys with these names their original values.
pub fn reset<'a>(session: &mut Session, names: impl Iterator<Item = &'a str>) {
    let limit = session.limit.take();
    for name in names.map(str::as_bytes) {
        session.call(&[b"DEL", name]);
        session.db = TEMPLATE_DB;
        session.call(&[b"COPY", name, name, b"DB", b"0"]);
        session.db = 0;
    }
    session.limit = limit;
}
