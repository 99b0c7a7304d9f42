//! Decides whether the replies of the engine (`actual`) and of a real server (`expected`) to the
//! same request are equivalent.
//!
//! Redis leaves some things unspecified, such as the order of a set, scan cursors and random picks.
//! Those replies are normalized to what is guaranteed. After `SPOP`, both sides are brought back to
//! the same state.

use std::collections::BTreeSet;

use super::grammar::Request;
use super::harness::Harness;
use super::scripted::unwrap_script;
use super::streams;
use crate::support::reply::Reply;
use crate::support::server::Product;

/// How a reply is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Exact,
    /// The elements, in any order.
    Unordered,
    /// Only that both are bulk strings, because Redis may compress. Payloads are cross-loaded at
    /// the end.
    DumpPayload,
    /// The elements at every nesting level, in any order.
    Nested,
    /// Pairs of elements, in any order.
    Pairs,
    /// The number of elements, and that they come from the collection.
    Random,
    /// Like [`Comparison::Random`], and the elements are removed.
    Pop,
    /// All elements returned by a full iteration.
    Scan,
    /// Only the number of elements.
    Count,
    /// A time, within the duration of the sequence.
    Clock,
    /// An idle time, within the duration of the sequence.
    Idle,
    /// `EXPIRE … GT`, whose result depends on the real server's advancing clock.
    ExpireGt,
    /// An encoding name, allowing for differences between versions.
    Encoding,
    /// Everything except the idle times of pending entries.
    Pending,
    /// Everything except times and version-specific fields.
    StreamInfo,
    /// A stream ID that may come from the real server's clock.
    GeneratedId,
    /// The exact reply. The command also creates the consumer.
    CreatesConsumer,
}

fn comparison_for(request: &Request) -> Comparison {
    let has_option =
        |option: &str| request.iter().skip(1).any(|candidate| eq_ignore_case(candidate, option));
    match String::from_utf8_lossy(&request[0]).to_ascii_lowercase().as_str() {
        "smembers" | "sinter" | "sunion" | "sdiff" | "hkeys" | "hvals" | "keys" => {
            Comparison::Unordered
        }
        "function" if has_option("dump") => Comparison::DumpPayload,
        "function" if has_option("list") => Comparison::Nested,
        "hgetall" => Comparison::Pairs,
        "srandmember" | "hrandfield" | "zrandmember" | "randomkey" => Comparison::Random,
        "spop" => Comparison::Pop,
        "scan" | "hscan" | "sscan" | "zscan" => Comparison::Scan,
        "ttl" | "pttl" | "expiretime" | "pexpiretime" | "httl" | "hpttl" | "hexpiretime"
        | "hpexpiretime" => Comparison::Clock,
        "expire" | "pexpire" if has_option("gt") => Comparison::ExpireGt,
        // A `BY` pattern without `*` disables sorting.
        "sort" | "sort_ro"
            if request
                .windows(2)
                .any(|window| eq_ignore_case(&window[0], "by") && !window[1].contains(&b'*')) =>
        {
            Comparison::Count
        }
        "xpending" => Comparison::Pending,
        "xinfo" => Comparison::StreamInfo,
        "xadd" => Comparison::GeneratedId,
        "xclaim" | "xautoclaim" | "xreadgroup" => Comparison::CreatesConsumer,
        "object" if has_option("encoding") => Comparison::Encoding,
        "object" if has_option("idletime") => Comparison::Idle,
        "geosearch"
        | "georadius"
        | "georadiusbymember"
        | "georadius_ro"
        | "georadiusbymember_ro" => {
            if has_option("count") {
                Comparison::Count
            } else {
                Comparison::Unordered
            }
        }
        _ => Comparison::Exact,
    }
}

/// Case-insensitive comparison of an argument.
pub fn eq_ignore_case(arg: &[u8], name: &str) -> bool {
    arg.eq_ignore_ascii_case(name.as_bytes())
}

/// Returns whether the request may be sent through a script. Excludes requests that need special
/// comparison, scripting commands, and `OBJECT`, whose replies differ between replicas.
pub fn may_be_scripted(request: &Request) -> bool {
    let is_simple_comparison = matches!(
        comparison_for(request),
        Comparison::Exact | Comparison::Unordered | Comparison::Pairs
    );
    let excluded =
        ["eval", "eval_ro", "evalsha", "evalsha_ro", "script", "function", "fcall", "object"];
    is_simple_comparison && !excluded.iter().any(|name| eq_ignore_case(&request[0], name))
}

/// Returns whether the comparison sends follow-up requests to the real server.
pub fn needs_follow_up(product: Product, request: &Request) -> bool {
    match comparison_for(request) {
        Comparison::Scan | Comparison::Pop | Comparison::ExpireGt => true,
        Comparison::CreatesConsumer => product == Product::Redis7,
        _ => false,
    }
}

/// Sends a request to both sides and returns the normalized replies.
pub fn run_both(harness: &mut Harness, request: &Request) -> (Reply, Reply) {
    let inner = unwrap_script(request);
    let comparison = comparison_for(&inner);
    if comparison == Comparison::Pop {
        return compare_spop(harness, request);
    }
    let expected = harness.call_server(request);
    if comparison == Comparison::GeneratedId {
        streams::sync_clock(harness, &expected);
    }
    let actual = harness.call_engine(request);
    let name = inner[0].to_ascii_lowercase();
    let has_scores = [&b"z"[..], b"bz", b"geo"].iter().any(|start| name.starts_with(start));
    let (actual, expected) = if has_scores {
        (normalize_scores(actual), normalize_scores(expected))
    } else {
        (actual, expected)
    };
    if matches!((&actual, &expected), (Reply::Error(_), _) | (_, Reply::Error(_))) {
        let is_error = |reply: &Reply| matches!(reply, Reply::Error(_));
        if harness.product == Product::Valkey9 && is_error(&actual) && is_error(&expected) {
            // Valkey words many errors differently.
            return (expected.clone(), expected);
        }
        return (truncate_error(actual), truncate_error(expected));
    }
    match comparison {
        Comparison::Exact | Comparison::Pop | Comparison::GeneratedId => {
            (mask_hll_cache(actual), mask_hll_cache(expected))
        }
        Comparison::DumpPayload
            if matches!((&actual, &expected), (Reply::Bulk(_), Reply::Bulk(_))) =>
        {
            (expected.clone(), expected)
        }
        Comparison::DumpPayload => (actual, expected),
        Comparison::Unordered => (actual.sorted(), expected.sorted()),
        Comparison::Nested => (sort_recursively(actual), sort_recursively(expected)),
        Comparison::Pairs => (sort_pairs(actual), sort_pairs(expected)),
        Comparison::Random => {
            let actual = verify_random(harness, request, &actual);
            (actual, summarize_random(&expected, request))
        }
        Comparison::Scan => {
            let actual = complete_scan(request, actual, |next| harness.call_engine(next));
            (actual, complete_scan(request, expected, |next| harness.call_server(next)))
        }
        Comparison::Count => (element_count(&actual), element_count(&expected)),
        Comparison::Clock => equate_close_times(harness, actual, expected),
        Comparison::Idle => match (&actual, &expected) {
            (Reply::Integer(actual_item), Reply::Integer(expected_item))
                if harness.is_within_clock_drift(*actual_item, *expected_item) =>
            {
                (expected.clone(), expected)
            }
            _ => (actual, expected),
        },
        Comparison::ExpireGt => equate_expire_gt(harness, &inner[1], actual, expected),
        Comparison::Pending => {
            (streams::mask_idle_times(actual), streams::mask_idle_times(expected))
        }
        Comparison::StreamInfo => {
            let normalize = |reply| streams::normalize_info(harness.product, reply);
            (normalize(actual), normalize(expected))
        }
        Comparison::CreatesConsumer => {
            if harness.product == Product::Redis7 {
                streams::ensure_consumer(harness, request);
            }
            if request.iter().any(|arg| eq_ignore_case(arg, "claim")) {
                (streams::normalize_claimed(actual), streams::normalize_claimed(expected))
            } else {
                (actual, expected)
            }
        }
        Comparison::Encoding => equate_encodings(harness.product, actual, expected),
    }
}

/// Truncates an error at the first NUL, as C string handling does in Redis.
fn truncate_error(reply: Reply) -> Reply {
    match reply {
        Reply::Error(text) => {
            Reply::Error(text.split('\0').next().unwrap_or_default().trim_end().into())
        }
        other => other,
    }
}

/// Zeroes the eight bytes in which a `HyperLogLog` caches its count. `PFCOUNT` does not update them
/// in Quoris.
pub fn mask_hll_cache(mut reply: Reply) -> Reply {
    if let Reply::Bulk(bytes) = &mut reply
        && bytes.starts_with(b"HYLL")
        && bytes.len() >= 16
    {
        bytes[8..16].fill(0);
    }
    reply
}

/// Normalizes the formatting of all numbers. Redis 7.0 prints scores with 17 digits, and 7.2 with
/// as few as needed.
pub fn normalize_scores(reply: Reply) -> Reply {
    let number = |text: &[u8]| -> Option<f64> { std::str::from_utf8(text).ok()?.parse().ok() };
    match reply {
        Reply::Bulk(text) => match number(&text) {
            Some(number) => Reply::Bulk(format_score(number).into_bytes()),
            None => Reply::Bulk(text),
        },
        Reply::Double(text) => match number(text.as_bytes()) {
            Some(number) => Reply::Double(format_score(number)),
            None => Reply::Double(text),
        },
        Reply::Array(elements) => {
            Reply::Array(elements.into_iter().map(normalize_scores).collect())
        }
        other => other,
    }
}

/// Rounds to 11 significant digits and drops the sign of zero. The last digits of distances depend
/// on the math library, and Redis loses the sign of zero in a listpack.
fn format_score(number: f64) -> String {
    format!("{:.10e}", number + 0.0)
}

/// Sorts the pairs of a map or flat array.
pub fn sort_pairs(reply: Reply) -> Reply {
    match reply {
        Reply::Array(elements) if elements.len().is_multiple_of(2) => {
            let (pairs, _) = elements.as_chunks::<2>();
            Reply::Map(pairs.iter().map(|[name, value]| (name.clone(), value.clone())).collect())
                .sorted()
        }
        other => other.sorted(),
    }
}

/// Sorts all aggregates recursively.
pub fn sort_recursively(reply: Reply) -> Reply {
    let sort_all = |elements: Vec<Reply>| elements.into_iter().map(sort_recursively).collect();
    let reply = match reply {
        Reply::Array(elements) => Reply::Array(sort_all(elements)),
        Reply::Set(elements) => Reply::Set(sort_all(elements)),
        Reply::Map(pairs) => Reply::Map(
            pairs.into_iter().map(|(name, value)| (name, sort_recursively(value))).collect(),
        ),
        other => other,
    };
    reply.sorted()
}

fn element_count(reply: &Reply) -> Reply {
    match reply {
        Reply::Array(elements) => Reply::Integer(elements.len() as i64),
        other => other.clone(),
    }
}

/// Makes two times, or arrays of times, equal if they are close.
fn equate_close_times(harness: &Harness, actual: Reply, expected: Reply) -> (Reply, Reply) {
    match (&actual, &expected) {
        (Reply::Integer(actual_item), Reply::Integer(expected_item))
            if *actual_item > 0
                && *expected_item > 0
                && harness.is_within_clock_drift(*actual_item, *expected_item) =>
        {
            (expected.clone(), expected)
        }
        (Reply::Array(actual_item), Reply::Array(expected_item))
            if actual_item.len() == expected_item.len() =>
        {
            let zipped = actual_item.iter().zip(expected_item);
            let pairs = zipped.map(|(actual_item, expected_item)| {
                equate_close_times(harness, actual_item.clone(), expected_item.clone())
            });
            let (actual, expected) = pairs.unzip();
            (Reply::Array(actual), Reply::Array(expected))
        }
        _ => (actual, expected),
    }
}

/// Accepts a `GT` update that only the real server applied because its clock advanced while the
/// engine's is stopped.
fn equate_expire_gt(
    harness: &mut Harness,
    key: &[u8],
    actual: Reply,
    expected: Reply,
) -> (Reply, Reply) {
    if (&actual, &expected) != (&Reply::Integer(0), &Reply::Integer(1)) {
        return (actual, expected);
    }
    let expiry = vec![b"PEXPIRETIME".to_vec(), key.to_vec()];
    let (actual_expiry, expected_expiry) =
        (harness.call_engine(&expiry), harness.call_server(&expiry));
    let (actual_expiry, expected_expiry) =
        equate_close_times(harness, actual_expiry, expected_expiry);
    if actual_expiry == expected_expiry { (expected.clone(), expected) } else { (actual, expected) }
}

/// Makes two encoding names equal if the difference is expected. Redis 7.0 has no listpack lists or
/// sets. Redis 8 embeds a short string with its key and expiration time, and reports `raw` if they
/// are too long together.
pub fn equate_encodings(product: Product, actual: Reply, expected: Reply) -> (Reply, Reply) {
    let is = |reply: &Reply, name: &str| *reply == Reply::Bulk(name.into());
    let is_known_difference = match product {
        // In Redis, `LINSERT` converts the list before it searches for the pivot.
        _ if is(&actual, "listpack") && is(&expected, "quicklist") => true,
        Product::Redis7 => is(&actual, "listpack") && is(&expected, "hashtable"),
        // A listpack that once had field TTLs stays `listpackex`.
        Product::Redis8 if is(&actual, "listpack") => is(&expected, "listpackex"),
        Product::Redis8 => is(&actual, "embstr") && is(&expected, "raw"),
        // Valkey has other embedding limits, converts in advance for elements that it then does not
        // add, and does not convert for fields that are already expired.
        Product::Valkey9 => {
            let is_compact = is(&actual, "listpack") || is(&actual, "listpackex");
            (is(&actual, "raw") || is(&actual, "int")) && is(&expected, "embstr")
                || is(&actual, "embstr") && is(&expected, "raw")
                || is_compact && (is(&expected, "skiplist") || is(&expected, "hashtable"))
                || (is(&actual, "listpackex") || is(&actual, "hashtable"))
                    && is(&expected, "listpack")
        }
    };
    if is_known_difference { (expected.clone(), expected) } else { (actual, expected) }
}

/// Reduces a random reply to its guarantees: the count, and no duplicates for a positive count.
fn summarize_random(reply: &Reply, request: &Request) -> Reply {
    match reply {
        Reply::Bulk(_) => Reply::Simple("one".into()),
        Reply::Array(elements) => {
            let repeats = request.get(2).is_some_and(|count| count.starts_with(b"-"));
            let elements = elements.clone();
            let distinct: BTreeSet<_> = elements.iter().collect();
            if !repeats && request.len() == 3 && distinct.len() != elements.len() {
                return Reply::Error("repetitions".into());
            }
            Reply::Integer(elements.len() as i64)
        }
        other => other.clone(),
    }
}

/// Checks that the engine's random picks exist in the collection, and then summarizes them.
fn verify_random(harness: &mut Harness, request: &Request, reply: &Reply) -> Reply {
    let key = request.get(1).cloned().unwrap_or_default();
    let read_all: Request = match String::from_utf8_lossy(&request[0]).to_ascii_lowercase().as_str()
    {
        "srandmember" => vec![b"SMEMBERS".to_vec(), key],
        "hrandfield" => vec![b"HGETALL".to_vec(), key],
        "zrandmember" => {
            vec![b"ZRANGE".to_vec(), key, b"0".to_vec(), b"-1".to_vec(), b"WITHSCORES".to_vec()]
        }
        _ => vec![b"KEYS".to_vec(), b"*".to_vec()],
    };
    let known = scalar_values(&harness.call_engine(&read_all));
    let known = if eq_ignore_case(&request[0], "zrandmember") {
        known.into_iter().map(normalize_scores).collect()
    } else {
        known
    };
    match scalar_values(reply).difference(&known).next() {
        Some(unknown) => unknown.clone(),
        None => summarize_random(reply, request),
    }
}

/// Returns all non-null scalar values in a reply.
fn scalar_values(reply: &Reply) -> BTreeSet<Reply> {
    match reply {
        Reply::Array(elements) | Reply::Set(elements) | Reply::Push(elements) => {
            elements.iter().flat_map(scalar_values).collect()
        }
        Reply::Map(pairs) => {
            pairs.iter().flat_map(|(name, value)| [name, value]).flat_map(scalar_values).collect()
        }
        Reply::Null => BTreeSet::new(),
        other => BTreeSet::from([other.clone()]),
    }
}

/// Continues a scan from the reply `first` to its end and returns all elements.
fn complete_scan(
    request: &Request,
    first: Reply,
    mut call: impl FnMut(&Request) -> Reply,
) -> Reply {
    let cursor_index = if eq_ignore_case(&request[0], "scan") { 1 } else { 2 };
    if request[cursor_index] != b"0" {
        // Cursors are not portable between servers.
        return Reply::Simple("something".into());
    }
    let omits_values =
        |arg: &Vec<u8>| eq_ignore_case(arg, "novalues") || eq_ignore_case(arg, "noscores");
    let has_pairs = eq_ignore_case(&request[0], "hscan") || eq_ignore_case(&request[0], "zscan");
    let width = if has_pairs && !request.iter().any(omits_values) { 2 } else { 1 };
    let mut request = request.clone();
    let (mut seen, mut reply) = (BTreeSet::new(), first);
    loop {
        let Reply::Array(parts) = &reply else { return reply };
        let [Reply::Bulk(next), Reply::Array(elements)] = &parts[..] else { return reply };
        let elements = Reply::Array(elements.clone());
        let elements = if eq_ignore_case(&request[0], "zscan") {
            normalize_scores(elements)
        } else {
            elements
        };
        let Reply::Array(elements) = elements else { unreachable!("the reply is an array") };
        seen.extend(elements.chunks(width).map(|chunk| Reply::Array(chunk.to_vec())));
        if next == b"0" {
            return Reply::Array(seen.into_iter().collect());
        }
        request[cursor_index].clone_from(next);
        reply = call(&request);
    }
}

/// Runs `SPOP` on the real server and removes the same members from the engine. The engine's own
/// `SPOP` is checked on a copy.
fn compare_spop(harness: &mut Harness, request: &Request) -> (Reply, Reply) {
    let expected = harness.call_server(request);
    let popped_by_server = scalar_values(&expected);
    let members = popped_by_server.iter().filter_map(|leaf| match leaf {
        Reply::Bulk(member) => Some(member.clone()),
        _ => None,
    });
    let members: Vec<Vec<u8>> = members.collect();
    if members.is_empty() {
        return (harness.call_engine(request), expected);
    }
    let (key, copy) = (request[1].clone(), b"a copy to pop from".to_vec());
    harness.call_engine(&vec![b"COPY".to_vec(), key.clone(), copy.clone()]);
    let mut copy_request = request.clone();
    copy_request[1].clone_from(&copy);
    let popped = harness.call_engine(&copy_request);
    let remaining = scalar_values(&harness.call_engine(&vec![b"SMEMBERS".to_vec(), copy.clone()]));
    let before = scalar_values(&harness.call_engine(&vec![b"SMEMBERS".to_vec(), key.clone()]));
    let removed: BTreeSet<Reply> = before.difference(&remaining).cloned().collect();
    harness.call_engine(&[vec![b"SREM".to_vec(), key.clone()], members].concat());
    if !remaining.is_empty() && 5 * remaining.len() <= popped_by_server.len() {
        let (actual, expected) = encodings_after_rebuild(harness, &copy, &key);
        // The encoding depends on which members remain: one long member forces a hash table.
        let is_same_remainder = before.difference(&popped_by_server).eq(&remaining);
        if is_same_remainder && actual != expected {
            return (actual, expected);
        }
    }
    harness.call_engine(&vec![b"DEL".to_vec(), copy]);
    if scalar_values(&popped) != removed || removed.len() != popped_by_server.len() {
        return (popped, expected);
    }
    let type_marker = |reply: &Reply| Reply::Simple(reply.render().chars().take(1).collect());
    let is_aggregate = |reply: &Reply| matches!(reply, Reply::Array(_) | Reply::Set(_));
    if is_aggregate(&popped) == is_aggregate(&expected) {
        (type_marker(&expected), type_marker(&expected))
    } else {
        (popped, expected)
    }
}

/// Returns the encodings of the engine's copy and the server's set after an `SPOP` that left few
/// members. Redis rebuilds the set in that case, so this rebuilds it on both sides.
fn encodings_after_rebuild(harness: &mut Harness, copy: &[u8], key: &[u8]) -> (Reply, Reply) {
    let encoding = |key: &[u8]| vec![b"OBJECT".to_vec(), b"ENCODING".to_vec(), key.to_vec()];
    let (actual, expected) =
        (harness.call_engine(&encoding(copy)), harness.call_server(&encoding(key)));
    let rebuild = vec![b"SUNIONSTORE".to_vec(), key.to_vec(), key.to_vec()];
    harness.call_engine(&rebuild);
    harness.call_server(&rebuild);
    match harness.product {
        // Redis 7.0 checks only whether the first member is an integer.
        Product::Redis7 => (expected.clone(), expected),
        product => equate_encodings(product, actual, expected),
    }
}
