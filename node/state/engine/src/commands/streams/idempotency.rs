//! Idempotent stream producers: the `IDMP` and `IDMPAUTO` options of `XADD`, `XCFGSET` and
//! `XIDMPRECORD`, with the semantics of Redis 8.6.
//!
//! A stream remembers recent pairs of producer ID and idempotent ID (IID). An `XADD` that repeats a
//! pair returns the original entry's ID instead of appending a duplicate.

use alloc::format;
use alloc::vec::Vec;

use quoris_resp::Writer;

use super::codec;
use crate::command::context::WriteCx;
use crate::command::options::OptionParser;
use crate::command::spec::{
    Arg, Flags, Group, KeyAccess, Spec, block, integer, key, one_of, string,
};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::{CommandError, NO_SUCH_KEY, Result, SYNTAX};
use crate::types::Stream;
use crate::types::stream::Producers;

pub(super) const COMMANDS: &[Command] = &[XCFGSET, XIDMPRECORD];

/// `XCFGSET key [IDMP-DURATION duration] [IDMP-MAXSIZE maxsize]`
const XCFGSET: Command = Command {
    spec: Spec::new(
        "xcfgset",
        Group::Stream,
        "8.6.0",
        "Sets how long and how many idempotent IDs a stream retains per producer.",
    )
    .args(&[
        key("key").access(KeyAccess::MODIFY),
        integer("idmp-duration").after("IDMP-DURATION").optional(),
        integer("idmp-maxsize").after("IDMP-MAXSIZE").optional(),
    ])
    .flags(Flags::FAST),
    run: Run::Write(Propagation::Deferred, xcfgset),
};

/// XIDMPRECORD key pid iid stream-id
const XIDMPRECORD: Command = Command {
    spec: Spec::new(
        "xidmprecord",
        Group::Stream,
        "8.6.2",
        "Records the producer ID and idempotent ID of an existing entry.",
    )
    .args(&[
        key("key").access(KeyAccess::MODIFY),
        string("pid"),
        string("iid"),
        string("stream-id"),
    ])
    .flags(Flags::DENYOOM.or(Flags::FAST)),
    run: Run::Write(Propagation::Deferred, xidmprecord),
};

/// `[IDMPAUTO producer-id | IDMP producer-id idempotent-id]`
pub(super) const IDEMPOTENCY: Arg = one_of(
    "idmp",
    &[
        string("producer-id").after("IDMPAUTO"),
        block("idmp-manual", &[string("producer-id"), string("idempotent-id")]).after("IDMP"),
    ],
)
.optional();

pub(super) const REPEATED_OPTION: CommandError =
    CommandError::fixed("ERR syntax error, IDMP/IDMPAUTO specified multiple times");
const EMPTY_IDMP_ARG: CommandError =
    CommandError::fixed("ERR syntax error, IDMP requires a non-empty idempotent ID");
pub(super) const ID_NOT_AUTO_GENERATED: CommandError =
    CommandError::fixed("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs");
const NOTHING_TO_SET: CommandError =
    CommandError::fixed("ERR At least one parameter must be specified");
const BAD_DURATION: CommandError =
    CommandError::fixed("ERR IDMP-DURATION must be between 1 and 86400 seconds");
const BAD_SIZE: CommandError =
    CommandError::fixed("ERR IDMP-MAXSIZE must be between 1 and 10000 entries");
const EMPTY_PRODUCER: CommandError = CommandError::fixed("ERR producer ID must be non-empty");
const EMPTY_IDEMPOTENT_ID: CommandError =
    CommandError::fixed("ERR idempotent ID must be non-empty");
const NO_ENTRY: CommandError = CommandError::fixed("ERR No such message in stream");
const IID_CONFLICT: CommandError =
    CommandError::fixed("ERR IID already exists for this producer with a different stream ID");

/// The `IDMP` or `IDMPAUTO` option of `XADD`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Idempotency<'a> {
    /// The producer ID.
    pub producer: &'a [u8],
    /// The idempotent ID, or `None` to derive it from the entry's contents.
    explicit_id: Option<&'a [u8]>,
}

impl<'a> Idempotency<'a> {
    /// Parses the values of `IDMPAUTO` or `IDMP`.
    ///
    /// # Errors
    /// Fails if the producer ID or idempotent ID is empty.
    pub fn parse(parser: &mut OptionParser<'a>, is_automatic: bool) -> Result<Self> {
        let producer = parser.value()?;
        if producer.is_empty() {
            let option = if is_automatic { "IDMPAUTO" } else { "IDMP" };
            return Err(CommandError::text(format!(
                "ERR syntax error, {option} requires a non-empty producer ID"
            )));
        }
        let explicit_id = (!is_automatic).then(|| parser.value()).transpose()?;
        match explicit_id {
            Some([]) => Err(EMPTY_IDMP_ARG),
            _ => Ok(Idempotency { producer, explicit_id }),
        }
    }

    /// Returns the idempotent ID: the explicit one, or an order-independent hash of the field-value
    /// pairs.
    pub fn idempotent_id(&self, field_args: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
        if let Some(iid) = self.explicit_id {
            return iid.to_vec();
        }
        let field_args: Vec<&[u8]> = field_args.collect();
        let sum = field_args.as_chunks::<2>().0.iter().fold(0_u128, |sum, [field, value]| {
            let pair = [&(field.len() as u64).to_le_bytes(), *field, *value].concat();
            sum.wrapping_add(xxhash_rust::xxh3::xxh3_128(&pair))
        });
        sum.to_le_bytes().to_vec()
    }
}

fn xcfgset(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let key = cx.key(&args, 1);
    cx.get::<Stream>(&key)?.ok_or(NO_SUCH_KEY)?;
    let (mut duration_s, mut max_size) = (None, None);
    let mut parser = args.options(2);
    while let Some(option) = parser.next_keyword() {
        let (target, option, max, error) = match &*option {
            b"idmp-duration" => (&mut duration_s, "IDMP-DURATION", 86_400, BAD_DURATION),
            b"idmp-maxsize" => (&mut max_size, "IDMP-MAXSIZE", 10_000, BAD_SIZE),
            _ => return Err(SYNTAX),
        };
        if target.is_some() {
            return Err(CommandError::text(format!("ERR {option} specified multiple times")));
        }
        *target = Some(parser.integer_in::<u64>(1..=max, error)?);
    }
    if duration_s.is_none() && max_size.is_none() {
        return Err(NOTHING_TO_SET);
    }
    let stream = cx.get_mut::<Stream>(&key)?.expect("the stream exists");
    stream.with_producers(|producers| {
        let max_size = max_size.map_or(producers.iids_max(), |count| count as usize);
        producers.configure(duration_s.unwrap_or(producers.duration_s()), max_size);
    });
    cx.record_silent_change();
    reply.ok();
    Ok(())
}

fn xidmprecord(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (producer, iid, id) = (args.get(2), args.get(3), codec::parse_id(args.get(4), 0)?);
    if producer.is_empty() {
        return Err(EMPTY_PRODUCER);
    }
    if iid.is_empty() {
        return Err(EMPTY_IDEMPOTENT_ID);
    }
    let (key, now_ms) = (cx.key(&args, 1), cx.entry_time_ms());
    let stream = cx.get_mut::<Stream>(&key)?.ok_or(NO_SUCH_KEY)?;
    if !stream.contains(id) {
        return Err(NO_ENTRY);
    }
    let recorded_id =
        stream.producers().and_then(|all: &Producers| all.find(producer, iid, now_ms));
    match recorded_id {
        Some(recorded_id) if recorded_id != id => return Err(IID_CONFLICT),
        Some(_) => {}
        None => {
            stream.with_producers(|producers| producers.record(producer, iid, id, now_ms));
            cx.record_silent_change();
        }
    }
    reply.ok();
    Ok(())
}
