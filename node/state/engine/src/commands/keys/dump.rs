//! `DUMP` and the `RESTORE` commands, which use the RDB serialization format.

use alloc::vec::Vec;

use quoris_resp::Writer;
use quoris_types::version::SAFE_DEFAULTS;

use crate::command::context::{Expiry, ReadCx, WriteCx};
use crate::command::effects::EventClass;
use crate::command::growth::{MemoryGrowth, copied_bytes, logical_bytes};
use crate::command::spec::{
    AcrossShards, Categories, Flags, Group, KeyAccess, ReplySize, Spec, Traits, integer, key,
    string, token,
};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::{CommandError, OUT_OF_MEMORY, Result, SYNTAX};
use crate::keyspace::boxed::Boxed;
use crate::keyspace::rdb::{self, RdbError};
use crate::keyspace::{Key, Value, ValueBuilder, ValueRef};
use crate::types::{Encoding, Hash, HashLimits, SetLimits, SortedSetLimits};
use crate::version::UPGRADE_PENDING;

pub(super) const COMMANDS: &[Command] = &[DUMP, RESTORE, RESTORE_ASKING, RESTORE_CHUNKS];

/// DUMP key
const DUMP: Command = Command {
    spec: Spec::new("dump", Group::Generic, "2.6.0", "Serializes a value for RESTORE.")
        .tips(&["nondeterministic_output"])
        .args(&[key("key").access(KeyAccess::READ)])
        .redis_difference("Writes RDB version 11, which Redis 7.2 and later can load.")
        .complexity("O(1) to access the key and additional O(N*M) to serialize it, where N is the number of Redis objects composing the value and M their average size.").reply_size(ReplySize::Value),
    run: Run::Read(dump),
};

/// `RESTORE key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]`
const RESTORE: Command = Command {
    spec: Spec::new("restore", Group::Generic, "2.6.0", "Creates a key from a DUMP payload.")
        .args(&[
            key("key").access(KeyAccess::OVERWRITE),
            integer("ttl"),
            string("serialized-value"),
            token("replace", "REPLACE").optional(),
            token("absttl", "ABSTTL").optional(),
            integer("seconds").after("IDLETIME").optional(),
            integer("frequency").after("FREQ").optional(),
        ])
        .redis_difference("`IDLETIME` and `FREQ` initialize access statistics that each node then tracks \
         independently.")
        .flags(Flags::DENYOOM)
        .categories(Categories::DANGEROUS)
        .complexity("O(1) to create the new key and additional O(N*M) to reconstruct the serialized value, where N is the number of Redis objects composing the value and M their average size.")
    .growth(MemoryGrowth::Unbounded)
        .traits(Traits::DECOMPRESSES),
    run: Run::Write(Propagation::Values, restore),
};

/// `RESTORE-ASKING key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]`
///
/// Sent by a Redis source node to the target of a slot migration.
const RESTORE_ASKING: Command = Command {
    spec: Spec::new(
        "restore-asking",
        Group::Server,
        "3.0.0",
        "Variant of RESTORE used during slot migration.",
    )
    .args(RESTORE.spec.args)
    .flags(Flags::DENYOOM.or(Flags::ASKING))
    .categories(Categories::DANGEROUS.or(Categories::KEYSPACE))
    .complexity(RESTORE.spec.complexity)
    .growth(MemoryGrowth::Unbounded)
    .traits(Traits::DECOMPRESSES),
    run: Run::Write(Propagation::Values, restore),
};

/// `RESTORE-CHUNKS key ttl chunks-key [REPLACE] [ABSTTL]`
///
/// `RESTORE` for a payload that does not fit into one request. The client first stores the payload
/// in the hash `chunks-key`, in the fields `0`, `1`, ... The hash is deleted on success. Because it
/// is an ordinary key of the same slot, an upload survives failover and slot migration.
const RESTORE_CHUNKS: Command = Command {
    spec: Spec::new(
        "restore-chunks",
        Group::Generic,
        "0.1.0",
        "Creates a key from a DUMP payload stored in a hash.",
    )
    .args(&[
        key("key").access(KeyAccess::OVERWRITE),
        integer("ttl"),
        key("chunks-key").access(KeyAccess::READ_DELETE),
        token("replace", "REPLACE").optional(),
        token("absttl", "ABSTTL").optional(),
    ])
    .redis_difference("Not in Redis: `cluster-cli restore` and `import` use it for large values.")
    .categories(Categories::DANGEROUS)
    .complexity("O(N) where N is the size of the payload.")
    .growth(MemoryGrowth::Unbounded)
    .across_shards(AcrossShards::Copy)
    .traits(Traits::DECOMPRESSES),
    run: Run::Write(Propagation::Values, restore_chunks),
};

const MISSING_CHUNKS: CommandError = CommandError::fixed("ERR chunks of the payload are missing");
const BUSY_KEY: CommandError = CommandError::fixed("BUSYKEY Target key name already exists.");
const INVALID_TTL: CommandError = CommandError::fixed("ERR Invalid TTL value, must be >= 0");
const INVALID_IDLETIME: CommandError =
    CommandError::fixed("ERR Invalid IDLETIME value, must be >= 0");
const INVALID_FREQ: CommandError =
    CommandError::fixed("ERR Invalid FREQ value, must be >= 0 and <= 255");
const BAD_VERSION_OR_CHECKSUM: CommandError =
    CommandError::fixed("ERR DUMP payload version or checksum are wrong");
const BAD_DATA: CommandError = CommandError::fixed("ERR Bad data format");

fn dump(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    match cx.peek(&cx.key(&args, 1)) {
        // The payload is built before it is copied into the reply.
        Some(entry) if 2 * copied_bytes(entry.value()) > reply.remaining() => {
            return Err(crate::error::REPLY_TOO_LARGE);
        }
        Some(entry) => reply.bulk(&rdb::dump(entry)),
        None => reply.null(),
    }
    Ok(())
}

#[derive(Default)]
struct RestoreOptions {
    /// Milliseconds, a Unix time with `ABSTTL`, or 0 for no expiration.
    ttl: u64,
    replace: bool,
    is_absolute_ttl: bool,
    idle_seconds: Option<u64>,
    frequency: Option<u8>,
}

impl RestoreOptions {
    fn parse(cx: &WriteCx<'_>, args: &Args<'_>) -> Result<RestoreOptions> {
        let mut options = RestoreOptions::default();
        let mut parser = args.options(4);
        while let Some(option) = parser.next_keyword() {
            match &*option {
                b"replace" => options.replace = true,
                b"absttl" => options.is_absolute_ttl = true,
                b"idletime" if options.frequency.is_none() => {
                    options.idle_seconds = Some(parser.integer_in(0.., INVALID_IDLETIME)?);
                }
                b"freq" if options.idle_seconds.is_none() => {
                    options.frequency = Some(parser.integer_in(0..=255, INVALID_FREQ)?);
                }
                _ => return Err(SYNTAX),
            }
        }
        if !options.replace && cx.entry(&cx.key(args, 1)).is_some() {
            return Err(BUSY_KEY);
        }
        options.ttl = args.options(2).integer_in(0.., INVALID_TTL)?;
        Ok(options)
    }
}

fn restore(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let options = RestoreOptions::parse(cx, &args)?;
    let key = cx.key(&args, 1);
    let loaded = decode_payload(cx, args.get(3))?;
    store_restored(cx, &key, loaded, &options);
    reply.ok();
    Ok(())
}

fn restore_chunks(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let options = RestoreOptions::parse(cx, &args)?;
    let (key, chunks_key) = (cx.key(&args, 1), cx.key(&args, 3));
    let chunks = cx.get::<Hash>(&chunks_key)?.ok_or(MISSING_CHUNKS)?.at(cx.now_ms());
    let payload_bytes = chunks.iter().map(|(_, chunk)| chunk.len()).sum();
    // The decoded value is about as large again, and the budget leaves room for one copy.
    if payload_bytes > cx.memory_budget() {
        return Err(OUT_OF_MEMORY);
    }
    let mut payload = Vec::with_capacity(payload_bytes);
    for number in 0..chunks.len() {
        let chunk = chunks.get(itoa::Buffer::new().format(number).as_bytes());
        chunk.ok_or(MISSING_CHUNKS)?.with_bytes(|bytes| payload.extend_from_slice(bytes));
    }
    let loaded = decode_payload(cx, &payload)?;
    cx.remove(&chunks_key);
    cx.record_change(&chunks_key, EventClass::Generic, "del");
    store_restored(cx, &key, loaded, &options);
    reply.ok();
    Ok(())
}

fn is_unknown_before_version_4(kind: u8, value: rdb::Input<'_>) -> bool {
    rdb::is_new_in_version_4(kind, &value)
        || Boxed::for_rdb_type(kind, value)
            .is_ok_and(|it| it.0.min_engine_version() >= SAFE_DEFAULTS)
}

/// Decodes a `DUMP` payload and charges its decoded size to the log entry's memory budget.
fn decode_payload(cx: &mut WriteCx<'_>, payload: &[u8]) -> Result<rdb::LoadedValue> {
    // The errors are those of older replicas, which record the reply to a forwarded request too.
    if !cx.supports(SAFE_DEFAULTS)
        && let [kind, value @ ..] = payload
        && is_unknown_before_version_4(*kind, rdb::Input::new(value))
    {
        return Err(rdb::parse_footer(payload).map_or(BAD_VERSION_OR_CHECKSUM, |_| BAD_DATA));
    }
    let builder = ValueBuilder::new(cx.hasher());
    let loaded = rdb::restore(payload, &builder, cx.memory_budget(), cx.element_bytes_max());
    let (mut loaded, expanded_bytes) = loaded.map_err(|error| match error {
        RdbError::TooLarge => OUT_OF_MEMORY,
        RdbError::Version(_) | RdbError::Checksum => BAD_VERSION_OR_CHECKSUM,
        RdbError::Limit(text) => CommandError::fixed(text),
        _ => BAD_DATA,
    })?;
    if let Value::Boxed(boxed) = &loaded.value {
        if !cx.supports(boxed.0.min_engine_version()) {
            return Err(UPGRADE_PENDING);
        }
        boxed.0.limit_error().map_or(Ok(()), |text| Err(CommandError::fixed(text)))?;
    }
    let bytes_max = cx.element_bytes_max();
    if payload.len() + expanded_bytes > bytes_max
        && loaded.value.view().has_longer_element(bytes_max)
    {
        return Err(OUT_OF_MEMORY);
    }
    cx.charge(expanded_bytes)?;
    convert_oversized_listpack(cx, &mut loaded.value)?;
    Ok(loaded)
}

/// Converts a listpack that no command could have built. The next write would otherwise convert
/// it, without a memory budget.
fn convert_oversized_listpack(cx: &mut WriteCx<'_>, value: &mut Value) -> Result {
    let (packed_bytes, value_ref) = match &*value {
        Value::Hash(hash) => (hash.packed_bytes(), ValueRef::Hash(hash)),
        Value::Set(set) => (set.packed_bytes(), ValueRef::Set(set)),
        Value::SortedSet(set) => (set.packed_bytes(), ValueRef::SortedSet(set)),
        _ => return Ok(()),
    };
    // The last element and its header may exceed the limit slightly.
    if packed_bytes / 2 <= cx.settings().packed_bytes_max {
        return Ok(());
    }
    cx.charge(logical_bytes(value_ref))?;
    let (settings, hasher) = (cx.settings(), cx.hasher());
    match value {
        Value::Hash(hash) => hash.convert_to_hashtable(&HashLimits::new(settings, hasher)),
        Value::Set(set) => set.convert_to(Encoding::Hashtable, &SetLimits::new(settings, hasher)),
        Value::SortedSet(set) => set.convert_to_large(&SortedSetLimits::new(settings, hasher)),
        _ => {}
    }
    Ok(())
}

/// Stores the value. A time in the past deletes the key instead.
fn store_restored(
    cx: &mut WriteCx<'_>,
    key: &Key<'_>,
    loaded: rdb::LoadedValue,
    options: &RestoreOptions,
) {
    let expiry = match (options.ttl, options.is_absolute_ttl) {
        (0, _) => Expiry::Clear,
        (at_ms, true) => Expiry::At(at_ms),
        (ttl, false) => Expiry::At((cx.entry_time_ms() + ttl).min(i64::MAX as u64)),
    };
    if matches!(expiry, Expiry::At(at_ms) if at_ms <= cx.now_ms()) {
        if cx.remove(key) {
            cx.record_change(key, EventClass::Generic, "del");
        }
        return;
    }
    let old_type = cx.put_as_new(key, loaded.value, expiry);
    cx.mark_raw(key, loaded.raw);
    cx.set_lru_or_lfu(key, options.idle_seconds, options.frequency);
    cx.record_change(key, EventClass::Generic, "restore");
    cx.notify_overwrite(key, old_type);
}
