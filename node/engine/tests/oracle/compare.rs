//! Decides whether two replies to the same request are equivalent.
//!
//! Redis leaves some things unspecified, such as the order of a set, scan cursors and random picks.
//! Those replies are normalized to what is guaranteed. After `SPOP`, both sides are brought back to
//! the same state.

use std::collections::BTreeSet;

use super::grammar::Request;
use super::pair::Pair;
use super::scripted::unscripted;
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
    Dumped,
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
    Later,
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
    let has = |word: &str| request.iter().skip(1).any(|one| is(one, word));
    match String::from_utf8_lossy(&request[0]).to_ascii_lowercase().as_str() {
        "smembers" | "sinter" | "sunion" | "sdiff" | "hkeys" | "hvals" | "keys" => {
            Comparison::Unordered
        }
        "function" if has("dump") => Comparison::Dumped,
        "function" if has("list") => Comparison::Nested,
        "hgetall" => Comparison::Pairs,
        "srandmember" | "hrandfield" | "zrandmember" | "randomkey" => Comparison::Random,
        "spop" => Comparison::Pop,
        "scan" | "hscan" | "sscan" | "zscan" => Comparison::Scan,
        "ttl" | "pttl" | "expiretime" | "pexpiretime" | "httl" | "hpttl" | "hexpiretime"
        | "hpexpiretime" => Comparison::Clock,
        "expire" | "pexpire" if has("gt") => Comparison::Later,
        // A `BY` pattern without `*` disables sorting.
        "sort" | "sort_ro"
            if request.windows(2).any(|two| is(&two[0], "by") && !two[1].contains(&b'*')) =>
        {
            Comparison::Count
        }
        "xpending" => Comparison::Pending,
        "xinfo" => Comparison::StreamInfo,
        "xadd" => Comparison::GeneratedId,
        "xclaim" | "xautoclaim" | "xreadgroup" => Comparison::CreatesConsumer,
        "object" if has("encoding") => Comparison::Encoding,
        "object" if has("idletime") => Comparison::Idle,
        "geosearch"
        | "georadius"
        | "georadiusbymember"
        | "georadius_ro"
        | "georadiusbymember_ro" => {
            if has("count") {
                Comparison::Count
            } else {
                Comparison::Unordered
            }
        }
        _ => Comparison::Exact,
    }
}

/// Case-insensitive comparison of an argument.
pub fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// Returns whether the request may be sent through a script. Excludes requests that need special
/// comparison, scripting commands, and `OBJECT`, whose replies differ between replicas.
pub fn may_be_scripted(request: &Request) -> bool {
    let is_plain = matches!(
        comparison_for(request),
        Comparison::Exact | Comparison::Unordered | Comparison::Pairs
    );
    let others =
        ["eval", "eval_ro", "evalsha", "evalsha_ro", "script", "function", "fcall", "object"];
    is_plain && !others.iter().any(|name| is(&request[0], name))
}

/// Returns whether the comparison sends follow-up requests to the real server.
pub fn needs_follow_up(product: Product, request: &Request) -> bool {
    match comparison_for(request) {
        Comparison::Scan | Comparison::Pop | Comparison::Later => true,
        Comparison::CreatesConsumer => product == Product::Redis7,
        _ => false,
    }
}

/// Sends a request to both sides and returns the normalized replies.
pub fn run_both(pair: &mut Pair, request: &Request) -> (Reply, Reply) {
    let inner = unscripted(request);
    let view = comparison_for(&inner);
    if view == Comparison::Pop {
        return pop(pair, request);
    }
    let theirs = pair.theirs(request);
    if view == Comparison::GeneratedId {
        streams::sync_clock(pair, &theirs);
    }
    let ours = pair.ours(request);
    let name = inner[0].to_ascii_lowercase();
    let scores = [&b"z"[..], b"bz", b"geo"].iter().any(|start| name.starts_with(start));
    let (ours, theirs) =
        if scores { (normalize_scores(ours), normalize_scores(theirs)) } else { (ours, theirs) };
    if matches!((&ours, &theirs), (Reply::Error(_), _) | (_, Reply::Error(_))) {
        let is_error = |reply: &Reply| matches!(reply, Reply::Error(_));
        if pair.product == Product::Valkey9 && is_error(&ours) && is_error(&theirs) {
            // Valkey words many errors differently.
            return (theirs.clone(), theirs);
        }
        return (truncate_error(ours), truncate_error(theirs));
    }
    match view {
        Comparison::Exact | Comparison::Pop | Comparison::GeneratedId => {
            (mask_hll_cache(ours), mask_hll_cache(theirs))
        }
        Comparison::Dumped if matches!((&ours, &theirs), (Reply::Bulk(_), Reply::Bulk(_))) => {
            (theirs.clone(), theirs)
        }
        Comparison::Dumped => (ours, theirs),
        Comparison::Unordered => (ours.sorted(), theirs.sorted()),
        Comparison::Nested => (unordered(ours), unordered(theirs)),
        Comparison::Pairs => (paired(ours), paired(theirs)),
        Comparison::Random => {
            let ours = verify_random(pair, request, &ours);
            (ours, summarize_random(&theirs, request))
        }
        Comparison::Scan => {
            let ours = complete_scan(request, ours, |next| pair.ours(next));
            (ours, complete_scan(request, theirs, |next| pair.theirs(next)))
        }
        Comparison::Count => (counted(&ours), counted(&theirs)),
        Comparison::Clock => near(pair, ours, theirs),
        Comparison::Idle => match (&ours, &theirs) {
            (Reply::Integer(our), Reply::Integer(their)) if pair.is_close(*our, *their) => {
                (theirs.clone(), theirs)
            }
            _ => (ours, theirs),
        },
        Comparison::Later => later(pair, &inner[1], ours, theirs),
        Comparison::Pending => (streams::idle(ours), streams::idle(theirs)),
        Comparison::StreamInfo => {
            let described = |reply| streams::normalize_info(pair.product, reply);
            (described(ours), described(theirs))
        }
        Comparison::CreatesConsumer => {
            if pair.product == Product::Redis7 {
                streams::ensure_consumer(pair, request);
            }
            if request.iter().any(|word| is(word, "claim")) {
                (streams::claimed(ours), streams::claimed(theirs))
            } else {
                (ours, theirs)
            }
        }
        Comparison::Encoding => encodings(pair.product, ours, theirs),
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
pub fn paired(reply: Reply) -> Reply {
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
pub fn unordered(reply: Reply) -> Reply {
    let all = |elements: Vec<Reply>| elements.into_iter().map(unordered).collect();
    let reply = match reply {
        Reply::Array(elements) => Reply::Array(all(elements)),
        Reply::Set(elements) => Reply::Set(all(elements)),
        Reply::Map(pairs) => {
            Reply::Map(pairs.into_iter().map(|(name, value)| (name, unordered(value))).collect())
        }
        other => other,
    };
    reply.sorted()
}

fn counted(reply: &Reply) -> Reply {
    match reply {
        Reply::Array(elements) => Reply::Integer(elements.len() as i64),
        other => other.clone(),
    }
}

/// Makes two times, or arrays of times, equal if they are close.
fn near(pair: &Pair, ours: Reply, theirs: Reply) -> (Reply, Reply) {
    match (&ours, &theirs) {
        (Reply::Integer(our), Reply::Integer(their))
            if *our > 0 && *their > 0 && pair.is_close(*our, *their) =>
        {
            (theirs.clone(), theirs)
        }
        (Reply::Array(our), Reply::Array(their)) if our.len() == their.len() => {
            let both = our.iter().zip(their);
            let pairs = both.map(|(our, their)| near(pair, our.clone(), their.clone()));
            let (ours, theirs) = pairs.unzip();
            (Reply::Array(ours), Reply::Array(theirs))
        }
        _ => (ours, theirs),
    }
}

/// Accepts a `GT` update that only the real server applied because its clock advanced while the
/// engine's is stopped.
fn later(pair: &mut Pair, key: &[u8], ours: Reply, theirs: Reply) -> (Reply, Reply) {
    if (&ours, &theirs) != (&Reply::Integer(0), &Reply::Integer(1)) {
        return (ours, theirs);
    }
    let expiry = vec![b"PEXPIRETIME".to_vec(), key.to_vec()];
    let (ours_at, theirs_at) = (pair.ours(&expiry), pair.theirs(&expiry));
    let (ours_at, theirs_at) = near(pair, ours_at, theirs_at);
    if ours_at == theirs_at { (theirs.clone(), theirs) } else { (ours, theirs) }
}

/// Makes two encoding names equal if the difference is expected. Redis 7.0 has no listpack lists or
/// sets. Redis 8 embeds a short string with its key and expiration time, and reports `raw` if they
/// are too long together.
pub fn encodings(product: Product, ours: Reply, theirs: Reply) -> (Reply, Reply) {
    let is = |reply: &Reply, name: &str| *reply == Reply::Bulk(name.into());
    let differs = match product {
        // In Redis, `LINSERT` converts the list before it searches for the pivot.
        _ if is(&ours, "listpack") && is(&theirs, "quicklist") => true,
        Product::Redis7 => is(&ours, "listpack") && is(&theirs, "hashtable"),
        // A listpack that once had field TTLs stays `listpackex`.
        Product::Redis8 if is(&ours, "listpack") => is(&theirs, "listpackex"),
        Product::Redis8 => is(&ours, "embstr") && is(&theirs, "raw"),
        // Valkey has other embedding limits, converts in advance for elements that it then does not
        // add, and does not convert for fields that are already expired.
        Product::Valkey9 => {
            let is_compact = is(&ours, "listpack") || is(&ours, "listpackex");
            (is(&ours, "raw") || is(&ours, "int")) && is(&theirs, "embstr")
                || is(&ours, "embstr") && is(&theirs, "raw")
                || is_compact && (is(&theirs, "skiplist") || is(&theirs, "hashtable"))
                || (is(&ours, "listpackex") || is(&ours, "hashtable")) && is(&theirs, "listpack")
        }
    };
    if differs { (theirs.clone(), theirs) } else { (ours, theirs) }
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
fn verify_random(pair: &mut Pair, request: &Request, reply: &Reply) -> Reply {
    let key = request.get(1).cloned().unwrap_or_default();
    let all: Request = match String::from_utf8_lossy(&request[0]).to_ascii_lowercase().as_str() {
        "srandmember" => vec![b"SMEMBERS".to_vec(), key],
        "hrandfield" => vec![b"HGETALL".to_vec(), key],
        "zrandmember" => {
            vec![b"ZRANGE".to_vec(), key, b"0".to_vec(), b"-1".to_vec(), b"WITHSCORES".to_vec()]
        }
        _ => vec![b"KEYS".to_vec(), b"*".to_vec()],
    };
    let known = leaves(&pair.ours(&all));
    let known = if is(&request[0], "zrandmember") {
        known.into_iter().map(normalize_scores).collect()
    } else {
        known
    };
    match leaves(reply).difference(&known).next() {
        Some(unknown) => unknown.clone(),
        None => summarize_random(reply, request),
    }
}

/// Returns all non-null scalar values in a reply.
fn leaves(reply: &Reply) -> BTreeSet<Reply> {
    match reply {
        Reply::Array(elements) | Reply::Set(elements) | Reply::Push(elements) => {
            elements.iter().flat_map(leaves).collect()
        }
        Reply::Map(pairs) => {
            pairs.iter().flat_map(|(name, value)| [name, value]).flat_map(leaves).collect()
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
    let cursor_at = if is(&request[0], "scan") { 1 } else { 2 };
    if request[cursor_at] != b"0" {
        // Cursors are not portable between servers.
        return Reply::Simple("something".into());
    }
    let is_plain = |word: &Vec<u8>| is(word, "novalues") || is(word, "noscores");
    let has_pairs = is(&request[0], "hscan") || is(&request[0], "zscan");
    let width = if has_pairs && !request.iter().any(is_plain) { 2 } else { 1 };
    let mut request = request.clone();
    let (mut found, mut reply) = (BTreeSet::new(), first);
    loop {
        let Reply::Array(parts) = &reply else { return reply };
        let [Reply::Bulk(next), Reply::Array(elements)] = &parts[..] else { return reply };
        let elements = Reply::Array(elements.clone());
        let elements = if is(&request[0], "zscan") { normalize_scores(elements) } else { elements };
        let Reply::Array(elements) = elements else { unreachable!("the reply is an array") };
        found.extend(elements.chunks(width).map(|chunk| Reply::Array(chunk.to_vec())));
        if next == b"0" {
            return Reply::Array(found.into_iter().collect());
        }
        request[cursor_at].clone_from(next);
        reply = call(&request);
    }
}

/// Runs `SPOP` on the real server and removes the same members from the engine. The engine's own
/// `SPOP` is checked on a copy.
fn pop(pair: &mut Pair, request: &Request) -> (Reply, Reply) {
    let theirs = pair.theirs(request);
    let gone = leaves(&theirs);
    let taken = gone.iter().filter_map(|leaf| match leaf {
        Reply::Bulk(member) => Some(member.clone()),
        _ => None,
    });
    let taken: Vec<Vec<u8>> = taken.collect();
    if taken.is_empty() {
        return (pair.ours(request), theirs);
    }
    let (key, copy) = (request[1].clone(), b"a copy to pop from".to_vec());
    pair.ours(&vec![b"COPY".to_vec(), key.clone(), copy.clone()]);
    let mut ask = request.clone();
    ask[1].clone_from(&copy);
    let popped = pair.ours(&ask);
    let left = leaves(&pair.ours(&vec![b"SMEMBERS".to_vec(), copy.clone()]));
    let before = leaves(&pair.ours(&vec![b"SMEMBERS".to_vec(), key.clone()]));
    let removed: BTreeSet<Reply> = before.difference(&left).cloned().collect();
    pair.ours(&[vec![b"SREM".to_vec(), key.clone()], taken].concat());
    if !left.is_empty() && 5 * left.len() <= gone.len() {
        let (ours, theirs) = encodings_after_rebuild(pair, &copy, &key);
        // The encoding depends on which members remain: one long member forces a hash table.
        let stays_same = before.difference(&gone).eq(&left);
        if stays_same && ours != theirs {
            return (ours, theirs);
        }
    }
    pair.ours(&vec![b"DEL".to_vec(), copy]);
    if leaves(&popped) != removed || removed.len() != gone.len() {
        return (popped, theirs);
    }
    let kind = |reply: &Reply| Reply::Simple(reply.render().chars().take(1).collect());
    let nested = |reply: &Reply| matches!(reply, Reply::Array(_) | Reply::Set(_));
    if nested(&popped) == nested(&theirs) {
        (kind(&theirs), kind(&theirs))
    } else {
        (popped, theirs)
    }
}

/// Returns the encodings of the engine's copy and the server's set after an `SPOP` that left few
/// members. Redis rebuilds the set in that case, so this rebuilds it on both sides.
fn encodings_after_rebuild(pair: &mut Pair, copy: &[u8], key: &[u8]) -> (Reply, Reply) {
    let encoding = |key: &[u8]| vec![b"OBJECT".to_vec(), b"ENCODING".to_vec(), key.to_vec()];
    let (ours, theirs) = (pair.ours(&encoding(copy)), pair.theirs(&encoding(key)));
    let rebuild = vec![b"SUNIONSTORE".to_vec(), key.to_vec(), key.to_vec()];
    pair.ours(&rebuild);
    pair.theirs(&rebuild);
    match pair.product {
        // Redis 7.0 checks only whether the first member is an integer.
        Product::Redis7 => (theirs.clone(), theirs),
        product => encodings(product, ours, theirs),
    }
}
