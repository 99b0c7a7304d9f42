//! Search workload: each client rewrites, deletes and expires its own hashes and JSON documents,
//! while every node has a searcher that stays connected to it, and indexes come and go.
//!
//! A document has a unique *version*, which searches read from the keyspace. Its *class* follows from
//! the version and is stored in a numeric, a tag and a text field, on which searches filter. A stale
//! index therefore misses a document, or returns one of another class.

use std::ops::Range;
use std::time::Duration;

use futures::future::join_all;
use quoris_resp::Reply;
use tokio::time::{Instant, sleep};

use super::across_shards::UNRELATED_KEYS;
use super::{Context, completion_of, parse_number};
use crate::client::{Client, Outcome, wrap_in_multi_exec};
use crate::history::{Completion, Invocation, PendingOperation};
use crate::invariants::search::{CLASSES, class_of};
use crate::profile::Eviction;

/// The prefix of all its keys.
pub(crate) const PREFIX: &str = "doc:";
/// The indexed fields.
pub(crate) const FIELDS: [&str; 3] = ["number", "tag", "text"];

/// Only the last is altered and dropped, because a new build would hide a stale index.
const INDEXES: [(&str, Kind); 3] =
    [("hashes", Kind::Hash), ("json", Kind::Json), ("changing", Kind::Hash)];
/// A client writes this many pairs of a hash and a JSON document at a time. Every other pair gets TTLs.
const PAIRS: usize = 4;
/// A writer often times out early, so that it finds a new leader while the old one has searchers.
const WRITE_TIMEOUTS_MS: [u64; 3] = [150, 150, 1000];
const SEARCH_TIMEOUT: Duration = Duration::from_millis(500);
/// Longer than a run.
const LONG_TTL_MS: u64 = 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Hash,
    Json,
}

impl Kind {
    pub(crate) fn prefix(self) -> String {
        format!("{PREFIX}{self:?}:")
    }
}

/// Runs until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let nodes = 0..context.nodes.all().len();
    let searchers: Vec<_> =
        nodes.map(|node| search_on(context.fork(node as u64 + 2), node)).collect();
    let mut admin = context.fork(1);
    let change = async {
        let mut client = admin.connect();
        while !admin.stop.get() {
            change_indexes(&mut admin, &mut client).await;
            client.switch_to_next_node();
            admin.think().await;
        }
    };
    let mut purger = context.fork(context.nodes.all().len() as u64 + 2);
    let mut idler = context.fork(context.nodes.all().len() as u64 + 3);
    let mut flusher = context.fork(context.nodes.all().len() as u64 + 4);
    let others = async { tokio::join!(purge(&mut purger), idle(&mut idler), flush(&mut flusher)) };
    tokio::join!(write(context), join_all(searchers), change, others);
}

/// Flushes a database of its own, which drops its index or only empties it. A search must then agree
/// with the keys about a document from before the flush, and about one from after it.
async fn flush(context: &mut Context) {
    const CREATE: &str = "FT.CREATE flushed SCHEMA number NUMERIC tag TAG text TEXT";
    const SEARCH: &str = "FT.SEARCH flushed * NOCONTENT LIMIT 0 10000";
    let (mut client, db) = (context.connect(), (14 + context.client % 2).to_string());
    while !context.stop.get() {
        sleep(context.rng.millis(0, 1000)).await;
        // Each flush restarts the export of a migration, and a new connection would flush database 0.
        if context.is_migrating()
            || !matches!(client.request(&["SELECT", &db]).await, Outcome::Reply(_))
            || !client.is_connected()
        {
            continue;
        }
        let [old, new] = [(); 2].map(|()| format!("{{flushed}}:{}", context.next_value()));
        let script = format!(
            "{CREATE};HSET {old} tag x;{SEARCH};FLUSHDB;{CREATE};HSET {new} tag x;EXISTS {old};{SEARCH};\
             EXISTS {new}"
        );
        let replies = client.pipeline(&script.split(';').map(words).collect::<Vec<_>>()).await;
        if let Some(
            [_, Reply::Integer(1), .., Reply::Integer(1), had_old, Reply::Array(found), has_new],
        ) = replies.as_deref()
        {
            let is_found = |key: &str| found.iter().any(|it| it.as_str() == Some(key));
            assert!(
                *had_old != Reply::Integer(0) || !is_found(&old),
                "a search has found a flushed key"
            );
            assert!(
                *has_new != Reply::Integer(1) || is_found(&new),
                "a flush has hidden a later write"
            );
        }
    }
}

/// Uses a temporary index at intervals around its limit. It must last that long after each use,
/// and so must a document that is written at any moment.
async fn idle(context: &mut Context) {
    const LIMIT: Duration = Duration::from_secs(1);
    let mut client = context.connect();
    while !context.stop.get() && context.eviction != Eviction::AllKeys {
        context.think().await;
        let number = context.next_value();
        let name = format!("temporary:{}:{number}", context.client);
        let (key, mut used_at) = (format!("{name}:key"), None);
        let create = format!(
            "FT.CREATE {name} PREFIX 1 {name}: TEMPORARY 1 SCHEMA number NUMERIC tag TAG text TEXT"
        );
        client.switch_to_next_node();
        if client.pipeline(&[words(&create)]).await.is_none_or(|it| it[0].as_error().is_some())
            || !matches!(client.request(&["HSET", &key, "tag", "x"]).await, Outcome::Reply(_))
        {
            continue;
        }
        let pause_max_ms = *context.rng.choose(&[900, 4000]);
        while !context.stop.get() {
            let called_at = Instant::now();
            if context.rng.percent(30)
                && matches!(client.request(&["HSET", &key, "tag", "y"]).await, Outcome::Reply(_))
            {
                sleep(context.rng.millis(0, 300)).await;
                let is_lost =
                    client.request(&["EXISTS", &key]).await == Outcome::Reply(Reply::Integer(0));
                assert!(
                    !is_lost || called_at.elapsed() >= LIMIT.mul_f64(0.9),
                    "an expiry has deleted a new write"
                );
            }
            let called_at = Instant::now();
            let replies = client.pipeline(&[vec!["FT.SEARCH", &name, "*", "NOCONTENT"]]).await;
            match replies.as_deref() {
                Some([Reply::Array(items)]) if items.len() == 2 => used_at = Some(called_at),
                Some([Reply::Error(text)]) if !text.starts_with("Index not found") => {}
                Some([reply]) => {
                    // The clocks of the nodes can run fast.
                    let is_due = used_at.is_none_or(|at| at.elapsed() >= LIMIT.mul_f64(0.9));
                    assert!(is_due, "a temporary index has expired early: {reply:?}");
                    break;
                }
                _ => client.switch_to_next_node(),
            }
            sleep(context.rng.millis(0, pause_max_ms)).await;
        }
    }
}

/// Replaces a document with a string while `FT.DROPINDEX DD` deletes it. The string must remain.
async fn purge(context: &mut Context) {
    let (mut deleter, mut writer) = (context.connect(), context.connect());
    while !context.stop.get() && context.eviction != Eviction::AllKeys {
        sleep(context.rng.millis(0, 800)).await;
        let name = format!("purged:{}", context.client);
        let key = format!("{name}:{}", context.next_value());
        let create =
            format!("FT.CREATE {name} PREFIX 1 {name}: SCHEMA number NUMERIC tag TAG text TEXT");
        deleter.switch_to_next_node();
        deleter.pipeline(&[words(&create)]).await;
        if !matches!(writer.request(&["HSET", &key, "tag", "x"]).await, Outcome::Reply(_)) {
            continue;
        }
        let (delete, delay) = ([vec!["FT.DROPINDEX", &name, "DD"]], context.rng.millis(0, 30));
        let replace = async {
            sleep(delay).await;
            writer.request(&["SET", &key, "kept"]).await
        };
        if let (_, Outcome::Reply(_)) = tokio::join!(deleter.pipeline(&delete), replace)
            && let Outcome::Reply(count) = writer.request(&["EXISTS", &key]).await
        {
            assert_eq!(count, Reply::Integer(1), "DD has deleted a key that had left its index");
        }
    }
}

/// Returns once every change of an index has succeeded, and a search of all documents.
pub async fn finish(context: &mut Context) {
    let mut client = context.connect();
    while !change_indexes(context, &mut client).await {
        client.switch_to_next_node();
        context.think().await;
    }
    for index in &INDEXES[..2] {
        while !search(context, &mut client, *index, 0..CLASSES).await {
            client.switch_to_next_node();
            context.think().await;
        }
    }
}

/// Creates the missing indexes, and alters and drops the last. Returns whether all of that succeeded.
async fn change_indexes(context: &mut Context, client: &mut Client) -> bool {
    let create = INDEXES.map(|(name, kind)| {
        let path = if kind == Kind::Json { "$." } else { "" };
        format!(
            "FT.CREATE {name} ON {kind:?} PREFIX 1 {} SCHEMA {path}version AS version NUMERIC NOINDEX \
             {path}number AS number NUMERIC {path}tag AS tag TAG {path}text AS text TEXT",
            kind.prefix()
        )
    });
    let changing = INDEXES[2].0;
    let alter = format!("FT.ALTER {changing} SCHEMA ADD added{} TAG", context.next_value());
    let changes = [alter, format!("FT.DROPINDEX {changing}")];
    for command in create.iter().chain(&changes) {
        if changes.contains(command) && !context.stop.get() {
            sleep(context.rng.millis(0, 800)).await;
        }
        let has_succeeded = match client.pipeline(&[words(command)]).await.as_deref() {
            Some([Reply::Error(text)]) => text == "Index already exists",
            replies => replies.is_some(),
        };
        if !has_succeeded {
            return false;
        }
    }
    true
}

fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}

async fn write(context: &mut Context) {
    let mut client = context.connect();
    let mut pairs = [(); PAIRS].map(|()| context.next_value());
    while !context.stop.get() {
        let pair = context.rng.below(PAIRS as u64) as usize;
        let is_known = write_pair(context, &mut client, pairs[pair], pair % 2 == 1).await;
        // A write with an unknown outcome could follow a later one. Documents that stay as they are
        // also keep showing what a migration has done to them.
        if !is_known || context.rng.percent(4) {
            pairs[pair] = context.next_value();
        }
        context.think().await;
    }
}

/// Changes one or both documents of a pair. Returns whether the outcome is known.
async fn write_pair(context: &mut Context, client: &mut Client, pair: u64, has_ttls: bool) -> bool {
    let kinds: [&[Kind]; 3] = [&[Kind::Hash], &[Kind::Json], &[Kind::Hash, Kind::Json]];
    let name = if context.spans_shards { pair.to_string() } else { format!("{{{pair}}}") };
    let keys: Vec<_> =
        context.rng.choose(&kinds).iter().map(|kind| (*kind, kind.prefix() + &name)).collect();
    let version = context.rng.percent(85).then(|| context.next_value());
    // A short TTL is close to the commit latency, so that documents expire while entries replicate.
    let choices_ms = [None, Some(5 + context.rng.below(40)), Some(LONG_TTL_MS)];
    let ttl_ms = context.rng.choose(&choices_ms).filter(|_| has_ttls);
    let short_ttl_ms = ttl_ms.filter(|ttl_ms| *ttl_ms != LONG_TTL_MS);
    let may_vanish = short_ttl_ms.is_some()
        || context.eviction == Eviction::AllKeys
        || ttl_ms.is_some() && (context.eviction != Eviction::Off || !context.has_exact_clocks);

    let mut commands = Vec::new();
    for (kind, key) in &keys {
        commands.push(version.map_or_else(|| format!("DEL {key}"), |it| store(*kind, key, it)));
        commands.extend(has_ttls.then(|| format!("PERSIST {key}")));
        commands.extend(ttl_ms.map(|ttl_ms| {
            if *kind == Kind::Hash && context.rng.percent(50) {
                format!("HPEXPIRE {key} {ttl_ms} FIELDS {} {}", FIELDS.len(), FIELDS.join(" "))
            } else {
                format!("PEXPIRE {key} {ttl_ms}")
            }
        }));
    }
    let commands: Vec<_> = commands.iter().map(|it| context.maybe_in_script(&words(it))).collect();
    let requests = match &commands[..] {
        [_] => commands.clone(),
        _ => wrap_in_multi_exec(&commands.iter().map(Vec::as_slice).collect::<Vec<_>>()),
    };
    let time_limit = Duration::from_millis(*context.rng.choose(&WRITE_TIMEOUTS_MS));

    let keys: Vec<_> = keys.iter().map(|(_, key)| key.as_str()).collect();
    let writes = invoke(context, &keys, &Invocation::Store { version, may_vanish });
    let completion =
        completion_of(client.send_with_retries(&requests, time_limit).await, |reply| {
            // Without memory, a script in a transaction fails while the other commands run.
            match reply.as_slice().into_iter().flatten().find_map(Reply::as_error) {
                Some(text) if text.starts_with("OOM") => Completion::Unknown,
                Some(text) => panic!("unexpected error reply: {text}"),
                None => Completion::Ok,
            }
        });
    writes.iter().for_each(|it| context.history.record_completion(it, completion.clone()));
    match short_ttl_ms.filter(|_| completion == Completion::Ok) {
        Some(ttl_ms) if context.rng.percent(40) && context.has_exact_clocks => {
            // An expiry is a deletion that is acknowledged once the TTL has passed.
            let deletions =
                invoke(context, &keys, &Invocation::Store { version: None, may_vanish });
            sleep(Duration::from_millis(ttl_ms + 1)).await;
            deletions.iter().for_each(|it| context.history.record_completion(it, Completion::Ok));
            true
        }
        Some(ttl_ms) if context.rng.percent(70) && context.eviction != Eviction::AllKeys => {
            sleep(context.rng.millis(0, ttl_ms)).await;
            persist(context, client, &keys).await
        }
        _ => completion != Completion::Unknown,
    }
}

fn invoke(context: &Context, keys: &[&str], invocation: &Invocation) -> Vec<PendingOperation> {
    keys.iter().map(|key| context.record_invocation(key, invocation.clone())).collect()
}

/// Removes the TTLs of keys, which can pass while a transaction across shards has locked them.
/// Returns whether the outcome is known.
async fn persist(context: &Context, client: &mut Client, keys: &[&str]) -> bool {
    let mut commands: Vec<_> = keys.iter().map(|key| vec!["PERSIST", key]).collect();
    if context.spans_shards {
        commands.push(vec!["MSET", UNRELATED_KEYS[0], "1", UNRELATED_KEYS[1], "1"]);
    }
    let operations = invoke(context, keys, &Invocation::Persist);
    let outcome = client.transaction(&commands.iter().map(Vec::as_slice).collect::<Vec<_>>()).await;
    for (index, operation) in operations.iter().enumerate() {
        context.record_outcome(operation, outcome.clone(), |reply| {
            Completion::Found(reply.as_slice().is_some_and(|it| it[index] == Reply::Integer(1)))
        });
    }
    outcome != Outcome::Unknown
}

fn store(kind: Kind, key: &str, version: u64) -> String {
    let class = class_of(version);
    match kind {
        Kind::Hash => {
            format!("HSET {key} version {version} number {class} tag c{class} text c{class}")
        }
        Kind::Json => format!(
            r#"JSON.SET {key} $ {{"version":{version},"number":{class},"tag":"c{class}","text":"c{class}"}}"#
        ),
    }
}

/// Searches through one node, on either of its ports.
async fn search_on(mut context: Context, node: usize) {
    let uses_gateway = context.standalone_timeout_ms.is_some() && context.rng.percent(50);
    let mut client = Client::new(context.nodes.clone(), node, true).through_gateway(uses_gateway);
    while !context.stop.get() {
        let (index, first) = (*context.rng.choose(&INDEXES), context.rng.below(CLASSES));
        let classes = first..first + 1 + context.rng.below(CLASSES - first);
        search(&mut context, &mut client, index, classes).await;
        sleep(context.rng.millis(0, 100)).await;
    }
}

/// Returns the query for the documents of `classes` that uses one of the [`FIELDS`].
pub(crate) fn query(field: &str, classes: Range<u64>) -> String {
    let terms = classes.clone().map(|class| format!("c{class}")).collect::<Vec<_>>().join("|");
    match field {
        "number" => format!("@number:[{} ({}]", classes.start, classes.end),
        "tag" => format!("@tag:{{{terms}}}"),
        _ => format!("@text:({terms})"),
    }
}

/// Returns whether there was a result.
async fn search(
    context: &mut Context,
    client: &mut Client,
    (name, kind): (&str, Kind),
    classes: Range<u64>,
) -> bool {
    let query = query(context.rng.choose::<&str>(&FIELDS), classes.clone());
    let is_aggregation = context.rng.percent(25);
    let mut request = if is_aggregation {
        vec!["FT.AGGREGATE", name, &query, "LOAD", "2", "@__key", "@version"]
    } else {
        vec!["FT.SEARCH", name, &query, "RETURN", "1", "version"]
    };
    request.extend(["LIMIT", "0", "10000"]);
    let operation = context.record_invocation(&kind.prefix(), Invocation::Search(classes));
    let outcome = client.send_to_current_node(&[request], SEARCH_TIMEOUT).await;
    context.record_outcome(&operation, outcome, |reply| {
        let (total, rows) = reply.as_slice().and_then(<[_]>::split_first).expect("it has a total");
        let parse_row = |row: &[Reply]| {
            let fields = row.last().and_then(Reply::as_slice).unwrap_or_default();
            let (key, fields) =
                if is_aggregation { (&fields[1], &fields[2..]) } else { (&row[0], fields) };
            let version = fields.last().and_then(parse_number);
            (key.as_str().expect("a key is a string").to_owned(), version)
        };
        Completion::Documents {
            total: total.as_integer().expect("the total is a number") as usize,
            rows: rows.chunks(if is_aggregation { 1 } else { 2 }).map(parse_row).collect(),
        }
    })
}
