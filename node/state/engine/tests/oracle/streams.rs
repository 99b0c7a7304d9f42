//! Normalizes stream replies for comparison by removing times.
//!
//! The two sides have separate clocks. When Redis generates an ID, the engine's clock is set to the
//! same time. Idle times are removed from all replies. Where a request depends on an idle time, the
//! grammar makes it either near zero or very long.

use super::compare::eq_ignore_case;
use super::grammar::Request;
use super::harness::Harness;
use crate::support::reply::Reply;
use crate::support::server::Product;

/// Maximum lead of the real server's clock, in milliseconds.
const CLOCK_LEAD_MS_MAX: u64 = 600_000;
/// Fields that hold a time, were added in 7.2, or describe Redis's internal layout.
const IGNORED_FIELDS: [&[u8]; 5] =
    [b"idle", b"inactive", b"seen-time", b"active-time", b"radix-tree-nodes"];
/// The maximum stream ID.
const MAX_ID: &[u8] = b"18446744073709551615-18446744073709551615";
/// Fields that only Redis 8 has.
const REDIS_8_FIELDS: [&[u8]; 7] = [
    b"idmp-duration",
    b"idmp-maxsize",
    b"pids-tracked",
    b"iids-tracked",
    b"iids-added",
    b"iids-duplicates",
    b"nacked-count",
];
/// Redis 8.8 increments this field before it detects that the stream has run out of IDs.
const PRODUCER_COUNT_FIELD: &[u8] = b"pids-tracked";
/// Counters that only 7.2 and later maintain after entries are deleted.
const LAG_COUNTERS: [&[u8]; 2] = [b"entries-read", b"lag"];

/// Sets the engine's clock to the timestamp of the ID that Redis generated.
pub fn sync_clock(harness: &mut Harness, server_reply: &Reply) {
    let Reply::Bulk(id) = server_reply else { return };
    let id = String::from_utf8_lossy(id);
    let ms: u64 = id
        .split('-')
        .next()
        .and_then(|ms| ms.parse().ok())
        .expect("a stream ID should start with a timestamp");
    let now_ms = harness.session.now_ms;
    if (now_ms..now_ms + CLOCK_LEAD_MS_MAX).contains(&ms) {
        harness.session.now_ms = ms;
    }
}

/// Creates the request's consumer on the real server. Redis 7.0 creates it only when it receives an
/// entry, whereas 7.2 and Quoris always do.
pub fn ensure_consumer(harness: &mut Harness, request: &Request) {
    let group = request.iter().position(|arg| eq_ignore_case(arg, "group"));
    let streams = request.iter().position(|arg| eq_ignore_case(arg, "streams"));
    let (keys, names) = match (group, streams) {
        (Some(group), Some(streams)) if eq_ignore_case(&request[0], "xreadgroup") => {
            let args = &request[streams + 1..];
            (&args[..args.len() / 2], &request[group + 1..])
        }
        _ => (&request[1..2], &request[2..]),
    };
    let [group, consumer, ..] = names else { return };
    for key in keys {
        let args: [&[u8]; 5] = [b"XGROUP", b"CREATECONSUMER", key, group, consumer];
        harness.call_server(&args.map(<[u8]>::to_vec).to_vec());
    }
}

/// Removes the idle times from an `XPENDING` reply.
pub fn mask_idle_times(reply: Reply) -> Reply {
    let Reply::Array(entries) = reply else { return reply };
    Reply::Array(entries.into_iter().map(|entry| mask_time(entry, 2)).collect())
}

/// Sorts an `XREADGROUP … CLAIM` reply by ID and removes idle times, because the engine delivered
/// all entries at the same time.
pub fn normalize_claimed(reply: Reply) -> Reply {
    let entries = |entries: Reply| match entries {
        Reply::Array(items) => {
            Reply::Array(items.into_iter().map(|entry| mask_time(entry, 2)).collect()).sorted()
        }
        other => other,
    };
    match reply {
        Reply::Map(keys) => {
            Reply::Map(keys.into_iter().map(|(key, items)| (key, entries(items))).collect())
        }
        Reply::Array(keys) => Reply::Array(
            keys.into_iter()
                .map(|key| match key {
                    Reply::Array(pair) => Reply::Array(pair.into_iter().map(entries).collect()),
                    other => other,
                })
                .collect(),
        ),
        other => other,
    }
}

/// Removes times from an `XINFO` reply. Counters are kept only if the reply shows that no entry was
/// deleted.
pub fn normalize_info(product: Product, reply: Reply) -> Reply {
    let field = |name: &[u8]| field(&reply, name).cloned();
    let (length, added) = (field(b"length"), field(b"entries-added"));
    // `XSETID` can declare a deletion, after which only Redis 8 still computes the lag.
    let has_no_deleted_id = field(b"max-deleted-entry-id") == Some(Reply::Bulk(b"0-0".to_vec()));
    let keeps_counters =
        length.is_some() && length == added && (has_no_deleted_id || product == Product::Redis8);
    let are_ids_exhausted = field(b"last-generated-id") == Some(Reply::Bulk(MAX_ID.to_vec()));
    InfoFilter { product, keeps_counters, are_ids_exhausted }.filter(reply)
}

/// Returns a field of a map, which is a flat array in RESP2.
fn field<'r>(reply: &'r Reply, name: &[u8]) -> Option<&'r Reply> {
    let is_name = |found: &Reply| matches!(found, Reply::Bulk(found) if found == name);
    match reply {
        Reply::Map(pairs) => pairs.iter().find(|(found, _)| is_name(found)).map(|(_, value)| value),
        Reply::Array(items) => {
            items.iter().position(is_name).and_then(|index| items.get(index + 1))
        }
        _ => None,
    }
}

/// Filters the fields of an `XINFO` reply, given the server, whether to keep counters, and whether
/// IDs are exhausted.
struct InfoFilter {
    product: Product,
    keeps_counters: bool,
    are_ids_exhausted: bool,
}

impl InfoFilter {
    fn filter(&self, reply: Reply) -> Reply {
        match reply {
            Reply::Map(pairs) => Reply::Map(
                pairs
                    .into_iter()
                    .filter(|(name, _)| !self.is_ignored(name))
                    .map(|(name, value)| {
                        let value = self.filter_value(&name, value);
                        (name, value)
                    })
                    .collect(),
            ),
            Reply::Array(elements) => {
                let mut filtered = Vec::new();
                let mut elements = elements.into_iter();
                while let Some(element) = elements.next() {
                    if self.is_ignored(&element) {
                        elements.next();
                    } else if matches!(filtered.last(), Some(Reply::Bulk(_))) {
                        let value = self
                            .filter_value(filtered.last().expect("the list is not empty"), element);
                        filtered.push(value);
                    } else {
                        filtered.push(self.filter(element));
                    }
                }
                Reply::Array(filtered)
            }
            other => other,
        }
    }

    fn is_ignored(&self, name: &Reply) -> bool {
        let Reply::Bulk(name) = name else { return false };
        IGNORED_FIELDS.contains(&name.as_slice())
            || (self.product != Product::Redis8 && REDIS_8_FIELDS.contains(&name.as_slice()))
            || (self.are_ids_exhausted && name == PRODUCER_COUNT_FIELD)
            || (!self.keeps_counters && LAG_COUNTERS.contains(&name.as_slice()))
    }

    /// Filters a field's value. Pending entries lose their delivery time.
    fn filter_value(&self, name: &Reply, value: Reply) -> Reply {
        let is_pending = *name == Reply::Bulk(b"pending".to_vec());
        match value {
            Reply::Array(entries) if is_pending => {
                let mask_delivery_time = |entry: Reply| {
                    let index = if matches!(&entry, Reply::Array(items) if items.len() == 4) {
                        2
                    } else {
                        1
                    };
                    mask_time(entry, index)
                };
                Reply::Array(entries.into_iter().map(mask_delivery_time).collect())
            }
            other => self.filter(other),
        }
    }
}

/// Replaces the element at `index` with null.
fn mask_time(mut entry: Reply, index: usize) -> Reply {
    if let Reply::Array(fields) = &mut entry
        && fields.len() > index + 1
    {
        fields[index] = Reply::Null;
    }
    entry
}
