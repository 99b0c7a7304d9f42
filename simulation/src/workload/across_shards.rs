//! Requests whose correctness depends on two shards together. Each client has its own keys, and
//! checks its own replies.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use quoris_resp::Reply;
use tokio::time::sleep;

use super::{Context, parse_number};
use crate::client::{Client, Outcome};

/// Keys in the first and the last third of the slots.
pub(super) const UNRELATED_KEYS: [&str; 2] = ["{b}unrelated", "{a}unrelated"];

/// Returns keys on two shards. Their order depends on the client, because that of locks is fixed.
fn keys(context: &Context, name: &str) -> [String; 2] {
    let tags = if context.client.is_multiple_of(2) { ["{a}", "{b}"] } else { ["{b}", "{a}"] };
    tags.map(|tag| format!("{tag}{name}:{}", context.client))
}

/// Checks transactions on keys that expire under their locks, until `context.stop` is set.
pub(super) async fn run_with_expiry(context: &mut Context) {
    let (mut reader, mut mover) = (context.fork(1), context.fork(2));
    let (removals, reads, ()) =
        tokio::join!(remove_and_mark(context), read_both(&mut reader), move_expiring(&mut mover));
    for (value, marker) in reads {
        assert!(
            removals.get(&value).is_none_or(|first_marker| marker < *first_marker),
            "value {value} was read together with marker {marker}, which follows its removal"
        );
    }
}

/// Whether the client's values are fields of a hash, instead of strings.
fn expires_fields(context: &Context) -> bool {
    context.client % 3 == 2
}

/// Stores values that expire or are deleted, and rising markers on another shard. Returns for each
/// value the first marker whose write follows its removal.
async fn remove_and_mark(context: &mut Context) -> BTreeMap<u64, u64> {
    let ([key, marker_key], mut client) = (keys(context, "marked"), context.connect());
    let (mut removals, is_field) = (BTreeMap::new(), expires_fields(context));
    let get: &[&str] = if is_field { &["HGET", &key, "f"] } else { &["GET", &key] };
    while !context.stop.get() {
        context.think().await;
        let (value, ttl_ms) = (context.next_value(), context.rng.below(100) + 5);
        let (text, ttl_ms) = (value.to_string(), ttl_ms.to_string());
        let set: &[&str] = if is_field {
            &["HSETEX", &key, "PX", &ttl_ms, "FIELDS", "1", "f", &text]
        } else {
            &["SET", &key, &text, "PX", &ttl_ms]
        };
        let mut is_stored = matches!(client.request(set).await, Outcome::Reply(_));
        while is_stored && !context.stop.get() {
            let marker = context.next_value();
            let mark = ["SET", &marker_key, &marker.to_string()];
            if context.rng.percent(15) {
                is_stored = !matches!(client.request(&["DEL", &key]).await, Outcome::Reply(_));
                client.request(&mark).await;
            } else if let Some([read, _]) = pair(client.transaction(&[get, &mark]).await) {
                is_stored = read != Reply::Null;
            }
            removals.extend((!is_stored).then_some((value, marker)));
        }
    }
    removals
}

/// Returns the values and markers that it has read together.
async fn read_both(context: &mut Context) -> Vec<(u64, u64)> {
    // The marker is read long after the value.
    const SCRIPT: &str = "local value = redis.call('GET', ARGV[1]) \
        for i = 1, 8 do redis.call('EXISTS', ARGV[2] .. i) end \
        return {value, redis.call('GET', ARGV[2])}";
    // The field is read long after its shard has granted the first lock.
    const FIELD_SCRIPT: &str = "for i = 1, 10 do redis.call('EXISTS', ARGV[2] .. i) end \
        local marker = redis.call('GET', ARGV[2]) return {redis.call('HGET', ARGV[1], 'f'), marker}";
    let ([key, marker_key], mut client) = (keys(context, "marked"), context.connect());
    let declared = format!("{key}:declared");
    // A gateway orders its own transactions without locks.
    client.switch_to_next_node();
    let mut reads = Vec::new();
    while !context.stop.get() {
        let outcome = if expires_fields(context) {
            client.request(&["EVAL_RO", FIELD_SCRIPT, "1", &declared, &key, &marker_key]).await
        } else if context.rng.percent(50) {
            client.request(&["MGET", &key, &marker_key]).await
        } else {
            client.request(&["EVAL_RO", SCRIPT, "1", &declared, &key, &marker_key]).await
        };
        if let Some([value, marker]) = pair(outcome) {
            reads.extend(parse_number(&value).zip(parse_number(&marker)));
        }
        context.think().await;
    }
    reads
}

/// The source must not expire between its inspection and its pop.
async fn move_expiring(context: &mut Context) {
    let ([source, target], mut client) = (keys(context, "moved"), context.connect());
    while !context.stop.get() {
        let ttl_ms = (context.rng.below(40) + 5).to_string();
        client.transaction(&[&["RPUSH", &source, "x"], &["PEXPIRE", &source, &ttl_ms]]).await;
        let commands: [&[&str]; 2] = [&["RPOPLPUSH", &source, &target], &["LPOP", &target]];
        if let Some([moved, arrived]) = pair(client.transaction(&commands).await) {
            assert_eq!(moved, arrived, "only one half of a move was executed");
        }
        context.think().await;
    }
}

/// Checks scripts, watches and pipelines that their gateway merges, until `context.stop` is set.
pub(super) async fn run_merged(context: &mut Context) {
    let values = &RefCell::new(BTreeSet::new());
    let (mut pipelines, mut expiring) = (context.fork(1), context.fork(2));
    let counters = join_all((3..7).map(|stream| increment_both(context.fork(stream), values)));
    let (first, second) = (context.fork(7), context.fork(8));
    let large = join_all([first, second].map(change_large_values));
    let shared = &RefCell::new(BTreeSet::new());
    let undeclared = (9..12).map(|stream| increment_undeclared(context.fork(stream), shared));
    tokio::join!(
        counters,
        join_all(undeclared),
        large,
        watch_undeclared_write(context.fork(12)),
        pipeline_scripts(&mut pipelines),
        pipeline_pops(context.fork(13)),
        compare_deadlines(&mut expiring)
    );
}

/// Pops from lists on alternating shards, of which some are empty. Only a pop that has answered with
/// its element may have taken it.
async fn pipeline_pops(mut context: Context) {
    let (prefixes, mut client) = (keys(&context, "popped"), context.connect());
    while !context.stop.get() {
        sleep(context.rng.millis(0, 300)).await;
        let (round, moves) = (context.next_value(), context.rng.percent(50));
        let name = |index: usize| format!("{}:{round}:{index}", prefixes[index % 2]);
        let (lists, targets): (Vec<_>, Vec<_>) = (0..6).map(|it| (name(it), name(it + 7))).unzip();
        let filled: Vec<_> = lists.iter().filter(|_| context.rng.percent(85)).collect();
        let pushes: Vec<_> = filled.iter().map(|list| vec!["RPUSH", list, list]).collect();
        let outcomes = client.pipeline_outcomes(&pushes).await;
        if !outcomes.iter().all(|it| matches!(it, Outcome::Reply(Reply::Integer(1)))) {
            continue;
        }
        let pops: Vec<_> = (lists.iter().zip(&targets))
            .map(|(list, target)| {
                if moves {
                    vec!["BLMOVE", list, target, "LEFT", "LEFT", "0.02"]
                } else {
                    vec!["BLPOP", list, "0.02"]
                }
            })
            .collect();
        for (list, outcome) in lists.iter().zip(client.pipeline_outcomes(&pops).await) {
            let element = match outcome {
                Outcome::Reply(Reply::Array(mut pair)) => pair.pop(),
                Outcome::Reply(element @ Reply::Bulk(_)) => Some(element),
                Outcome::Reply(Reply::Null) | Outcome::Refused => None,
                _ => continue,
            };
            let is_own = element.as_ref().is_none_or(|it| it.as_str() == Some(list));
            assert!(is_own, "the pop from {list} has the reply {element:?}");
            if let Outcome::Reply(Reply::Integer(len)) = client.request(&["LLEN", list]).await {
                let (found, expected) =
                    (len + i64::from(element.is_some()), filled.contains(&list));
                assert_eq!(found, i64::from(expected), "a pop from {list} was lost or repeated");
            }
        }
        let all = lists.iter().chain(&targets).map(String::as_str);
        client.request(&["DEL"].into_iter().chain(all).collect::<Vec<_>>()).await;
    }
}

/// Increments two counters atomically, in one of several forms. No `values` may be returned twice.
async fn increment_both(mut context: Context, values: &RefCell<BTreeSet<i64>>) {
    const BOTH: &str = "return {redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[2])}";
    const ONE: &str = "return redis.call('INCR', KEYS[1])";
    const UNDECLARED: &str = "return {redis.call('INCR', ARGV[1]), redis.call('INCR', ARGV[2])}";
    const FOLLOW: &str = "redis.call('SET', KEYS[1], redis.call('GET', ARGV[1])) \
        return redis.call('INCRBY', KEYS[1], 0)";
    let ([first, second], mut client) = (keys(&context, "merged"), context.connect());
    while !context.stop.get() {
        let outcome = match context.rng.below(8) {
            0 => client.request(&["EVAL", BOTH, "2", &first, &second]).await,
            // Only one of the keys is copied.
            1 => client.transaction(&[&["EVAL", ONE, "1", &first], &["INCR", &second]]).await,
            2 => client.request(&["EVAL", UNDECLARED, "1", &second, &first, &second]).await,
            3 => client.request(&["EVAL", UNDECLARED, "0", &first, &second]).await,
            // The script must see a write that does not run on the gateway.
            4 => {
                let script = ["EVAL", FOLLOW, "1", &second, &first];
                client.transaction(&[&["INCR", &first], &script]).await
            }
            5 => {
                let script = ["EVAL", UNDECLARED, "1", &first, &first, &second];
                match increment_if_unchanged(&mut client, &first, &[&script]).await {
                    Outcome::Reply(Reply::Array(mut replies)) => Outcome::Reply(replies.remove(0)),
                    outcome => outcome,
                }
            }
            _ => {
                let commands: [&[&str]; 2] = [&["INCR", &first], &["INCR", &second]];
                increment_if_unchanged(&mut client, &first, &commands).await
            }
        };
        if let Some([Reply::Integer(value), other]) = pair(outcome) {
            assert_eq!(other, Reply::Integer(value), "the counters differ");
            assert!(values.borrow_mut().insert(value), "an increment to {value} was lost");
        }
        context.think().await;
    }
}

/// Increments a counter directly, or as an undeclared key of a script on its own or another shard.
async fn increment_undeclared(mut context: Context, values: &RefCell<BTreeSet<i64>>) {
    const SCRIPT: &str = "redis.call('INCR', KEYS[1]) return redis.call('INCR', ARGV[1])";
    let ([counter, _], mut client) = (keys(&context, "undeclared"), context.connect());
    // No gateway and no declared key orders the scripts.
    let own = format!("own:{}", context.next_value());
    (0..context.rng.below(3)).for_each(|_| client.switch_to_next_node());
    while !context.stop.get() {
        let declared = format!("{own}:{}", context.rng.below(8));
        let outcome = if context.rng.percent(40) {
            client.request(&["INCR", &counter]).await
        } else {
            client.request(&["EVAL", SCRIPT, "1", &declared, &counter]).await
        };
        if let Outcome::Reply(Reply::Integer(value)) = outcome {
            assert!(values.borrow_mut().insert(value), "an increment to {value} was lost");
        }
        context.think().await;
    }
}

/// Queues two requests behind a transaction, so that they are merged. The first writes an undeclared
/// key that the second watches.
async fn watch_undeclared_write(mut context: Context) {
    const SCRIPT: &str = "redis.call('INCR', KEYS[1]) return redis.call('INCR', ARGV[1])";
    let ([first, second], [watched, _]) = (keys(&context, "queued"), keys(&context, "watched"));
    let [mut earlier, mut writer, mut client] = [(); 3].map(|()| context.connect());
    while !context.stop.get() {
        sleep(context.rng.millis(0, 300)).await;
        let Some(values) = client.watch(&[&watched]).await else { continue };
        let declared = ["EVAL", SCRIPT, "2", &first, &second, &second];
        let undeclared = ["EVAL", SCRIPT, "2", &first, &second, &watched];
        let checked: [&[&str]; 1] = [&["EVAL", SCRIPT, "3", &first, &second, &watched, &watched]];
        let (_, _, outcome) = tokio::join!(
            earlier.request(&declared),
            writer.request(&undeclared),
            client.exec(&checked)
        );
        check_increment(&values[0], &outcome);
    }
}

/// The first integer in the reply to the `commands` is the new value of the key.
async fn increment_if_unchanged(client: &mut Client, key: &str, commands: &[&[&str]]) -> Outcome {
    let Some(values) = client.watch(&[key]).await else { return Outcome::Refused };
    let outcome = client.exec(commands).await;
    check_increment(&values[0], &outcome);
    outcome
}

/// Checks the outcome of an `EXEC` that increments a key whose value was `watched`.
fn check_increment(watched: &Reply, outcome: &Outcome) {
    if let Outcome::Reply(Reply::Array(replies)) = outcome
        && let Some(value) = replies[0].as_slice().map_or(&replies[0], |it| &it[0]).as_integer()
    {
        let watched = parse_number(watched).unwrap_or(0);
        assert_eq!(value, watched as i64 + 1, "a watched key has changed");
    }
}

/// Changes a list and a set that stay on their shards. The next script sees what the parts have done.
async fn change_large_values(mut context: Context) {
    const SCRIPT: &str = "local list, set, counter = unpack(KEYS) \
        if redis.call('EXISTS', list) == 0 then \
            redis.call('RPUSH', list, string.rep('x', 20000)) \
            for i = 1, 20 do redis.call('SADD', set, i .. string.rep('x', 1000)) end \
        end \
        local pushed = redis.call('RPUSH', list, 1) - 1 \
        redis.call('SADD', set, redis.call('SPOP', set)) \
        return {redis.call('INCR', counter), pushed, redis.call('LLEN', list) - 1, redis.call('SCARD', set)}";
    let ([list, set], mut client) = (keys(&context, "large"), context.connect());
    let counter = format!("{set}:count");
    while !context.stop.get() {
        let outcome = client.request(&["EVAL", SCRIPT, "3", &list, &set, &counter]).await;
        if let Outcome::Reply(Reply::Array(replies)) = outcome {
            let expected = [&replies[0], &replies[0], &Reply::Integer(20)].map(Clone::clone);
            assert_eq!(replies[1..], expected, "a large value differs from its clone");
        }
        sleep(context.rng.millis(0, 100)).await;
    }
}

/// Sends scripts for single keys of alternating shards. Some also need an undeclared key, of the
/// same slot or of another.
async fn pipeline_scripts(context: &mut Context) {
    const SCRIPT: &str = "local value = redis.call('INCR', KEYS[1]) \
        if ARGV[1] == '' then return {value, 1} end \
        local is_repeated = redis.call('SET', KEYS[1] .. ':last', ARGV[2], 'GET') == ARGV[2] \
        redis.pcall('INCR', ARGV[1]) \
        return {value, is_repeated and 0 or redis.pcall('EXISTS', ARGV[1])}";
    let (keys, mut client) = (keys(context, "pipelined"), context.connect());
    let undeclared = keys.clone().map(|key| format!("{key}:undeclared"));
    while !context.stop.get() {
        // Commands for one shard form one request.
        let stride = 1 + context.rng.below(3) as usize;
        let ids: Vec<_> = (0..6).map(|_| context.next_value().to_string()).collect();
        // The gateway scouts a pipeline in which most scripts have undeclared keys.
        let undeclared_percent = if context.rng.percent(25) { 90 } else { 15 };
        let request = |index: usize| {
            let other = &undeclared[context.rng.below(2) as usize];
            let other = if context.rng.percent(undeclared_percent) { other } else { "" };
            vec!["EVAL", SCRIPT, "1", &keys[index / stride % 2], other, &ids[index]]
        };
        let requests: Vec<_> = (0..6).map(request).collect();
        let mut latest = [0; 2];
        for (index, outcome) in client.pipeline_outcomes(&requests).await.into_iter().enumerate() {
            let Some([Reply::Integer(value), exists]) = pair(outcome) else { continue };
            assert_eq!(exists, Reply::Integer(1), "a script was repeated, or has lost a key");
            assert!(
                std::mem::replace(&mut latest[index / stride % 2], value) < value,
                "scripts were reordered"
            );
        }
        context.think().await;
    }
}

/// A script and an ordinary command of one transaction must start a TTL at the same time.
async fn compare_deadlines(context: &mut Context) {
    const SCRIPT: &str = "redis.call('SET', KEYS[1], 1, 'PX', 60000) \
        return redis.call('PEXPIRETIME', KEYS[1])";
    let ([copied, other], mut client) = (keys(context, "deadline"), context.connect());
    let plain = format!("{copied}:plain");
    while !context.stop.get() {
        let commands: [&[&str]; 3] = [
            &["SET", &plain, "1", "PX", "60000"],
            &["PEXPIRETIME", &plain],
            &["EVAL", SCRIPT, "2", &copied, &other],
        ];
        if let Outcome::Reply(Reply::Array(replies)) = client.transaction(&commands).await {
            assert_eq!(replies[1], replies[2], "a script has used the time of another shard");
        }
        sleep(context.rng.millis(0, 200)).await;
    }
}

/// Returns once a push has woken a client that is blocked on two shards without a timeout.
pub(super) async fn wait_for_wakeup(context: &Context) {
    for attempt in 0.. {
        let [first, second] = keys(context, &format!("wakeup:{attempt}"));
        let (mut consumer, mut producer) = (context.connect(), context.connect());
        let pop = ["BLPOP", &first, &second, "0"];
        let push = async {
            sleep(Duration::from_millis(200)).await;
            producer.request(&["RPUSH", &second, "x"]).await
        };
        if let (Outcome::Reply(_), _) = tokio::join!(consumer.request(&pop), push) {
            return;
        }
    }
}

fn pair(outcome: Outcome) -> Option<[Reply; 2]> {
    let Outcome::Reply(Reply::Array(replies)) = outcome else { return None };
    Some(replies.try_into().expect("there are two replies"))
}
