//! Idempotent stream producers: the `IDMP` and `IDMPAUTO` options of `XADD`, `XCFGSET` and
//! `XIDMPRECORD`, with the semantics of Redis 8.6.

use alloc::format;
use alloc::vec::Vec;

use quoris_resp::Writer;

use super::arguments;
use crate::command::{Args, Command, Run};
use crate::commands::options::{integer as parse_integer, is};
use crate::context::WriteCx;
use crate::error::{CommandError, NO_SUCH_KEY, Result, SYNTAX};
use crate::spec::{Arg, Flags, Group, KeyAccess, Spec, block, integer, key, one_of, string};
use crate::types::Stream;
use crate::types::stream::Producers;

/// XCFGSET key [IDMP-DURATION duration] [IDMP-MAXSIZE maxsize]
pub(super) const XCFGSET: Command = Command {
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
    run: Run::Write(xcfgset),
};

/// XIDMPRECORD key pid iid stream-id
pub(super) const XIDMPRECORD: Command = Command {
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
    run: Run::Write(xidmprecord),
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

const TWICE: CommandError =
    CommandError::fixed("ERR syntax error, IDMP/IDMPAUTO specified multiple times");
const NO_NAME: CommandError =
    CommandError::fixed("ERR syntax error, IDMP requires a non-empty idempotent ID");
const NOT_AUTOMATIC: CommandError =
    CommandError::fixed("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs");
const NOTHING_TO_SET: CommandError =
    CommandError::fixed("ERR At least one parameter must be specified");
const BAD_DURATION: CommandError =
    CommandError::fixed("ERR IDMP-DURATION must be between 1 and 86400 seconds");
const BAD_SIZE: CommandError =
    CommandError::fixed("ERR IDMP-MAXSIZE must be between 1 and 10000 entries");
const EMPTY_PRODUCER: CommandError = CommandError::fixed("ERR producer ID must be non-empty");
const EMPTY_NAME: CommandError = CommandError::fixed("ERR idempotent ID must be non-empty");
const NO_ENTRY: CommandError = CommandError::fixed("ERR No such message in stream");
const OTHER_ENTRY: CommandError =
    CommandError::fixed("ERR IID already exists for this producer with a different stream ID");

/// The `IDMP` or `IDMPAUTO` option of `XADD`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Idempotency<'a> {
    /// The producer ID.
    pub producer: &'a [u8],
    /// The idempotent ID, or `None` to derive it from the entry's contents.
    explicit_id: Option<&'a [u8]>,
}

impl<'a> Idempotency<'a> {
    /// Parses the option if it is at index `at`, and returns it with the number of arguments
    /// consumed.
    ///
    /// # Errors
    /// Fails if the producer ID or idempotent ID is empty.
    pub fn parse(args: &Args<'a>, at: usize) -> Result<Option<(Idempotency<'a>, usize)>> {
        let Some(arg) = args.try_get(at) else { return Ok(None) };
        let is_automatic = is(arg, "idmpauto");
        let words = if is_automatic { 2 } else { 3 };
        if !is_automatic && !is(arg, "idmp") || at + words > args.len() {
            return Ok(None);
        }
        let producer = args.get(at + 1);
        if producer.is_empty() {
            let option = if is_automatic { "IDMPAUTO" } else { "IDMP" };
            return Err(CommandError::text(format!(
                "ERR syntax error, {option} requires a non-empty producer ID"
            )));
        }
        let name = (!is_automatic).then(|| args.get(at + 2));
        match name {
            Some([]) => Err(NO_NAME),
            _ => Ok(Some((Idempotency { producer, explicit_id: name }, words))),
        }
    }

    /// Checks that this is the request's first idempotency option.
    ///
    /// # Errors
    /// Fails if `before` is already set.
    pub fn ensure_first(self, before: Option<Idempotency<'a>>) -> Result<Option<Idempotency<'a>>> {
        if before.is_some() { Err(TWICE) } else { Ok(Some(self)) }
    }

    /// # Errors
    /// Fails unless the entry ID is `*`.
    pub fn check_id(text: &[u8]) -> Result {
        if text == b"*" { Ok(()) } else { Err(NOT_AUTOMATIC) }
    }

    /// Returns the idempotent ID: the explicit one, or an order-independent hash of the field-value
    /// pairs.
    pub fn idempotent_id(&self, words: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
        if let Some(name) = self.explicit_id {
            return name.to_vec();
        }
        let words: Vec<&[u8]> = words.collect();
        let sum = words.as_chunks::<2>().0.iter().fold(0_u128, |sum, [field, value]| {
            let pair = [&(field.len() as u64).to_le_bytes(), *field, *value].concat();
            sum.wrapping_add(xxhash_rust::xxh3::xxh3_128(&pair))
        });
        sum.to_le_bytes().to_vec()
    }
}

fn xcfgset(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let key = cx.key(&args, 1);
    cx.get::<Stream>(&key)?.ok_or(NO_SUCH_KEY)?;
    let (mut duration_s, mut names_max) = (None, None);
    let mut at = 2;
    while let Some(arg) = args.try_get(at) {
        let (target, option, max, error) = if is(arg, "idmp-duration") {
            (&mut duration_s, "IDMP-DURATION", 86_400, BAD_DURATION)
        } else if is(arg, "idmp-maxsize") {
            (&mut names_max, "IDMP-MAXSIZE", 10_000, BAD_SIZE)
        } else {
            return Err(SYNTAX);
        };
        if target.is_some() {
            return Err(CommandError::text(format!("ERR {option} specified multiple times")));
        }
        let value = parse_integer(args.try_get(at + 1).ok_or(SYNTAX)?)?;
        *target = Some(u64::try_from(value).ok().filter(|n| (1..=max).contains(n)).ok_or(error)?);
        at += 2;
    }
    if duration_s.is_none() && names_max.is_none() {
        return Err(NOTHING_TO_SET);
    }
    let stream = cx.get_mut::<Stream>(&key)?.expect("the stream exists");
    stream.with_producers(|producers| {
        let names_max = names_max.map_or(producers.names_max(), |count| count as usize);
        producers.configure(duration_s.unwrap_or(producers.duration_s()), names_max);
    });
    cx.changed_silently();
    reply.ok();
    Ok(())
}

fn xidmprecord(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (producer, name, id) = (args.get(2), args.get(3), arguments::id(args.get(4), 0)?);
    if producer.is_empty() {
        return Err(EMPTY_PRODUCER);
    }
    if name.is_empty() {
        return Err(EMPTY_NAME);
    }
    let (key, now_ms) = (cx.key(&args, 1), cx.stamp_ms());
    let stream = cx.get_mut::<Stream>(&key)?.ok_or(NO_SUCH_KEY)?;
    if !stream.contains(id) {
        return Err(NO_ENTRY);
    }
    let known = stream.producers().and_then(|all: &Producers| all.find(producer, name, now_ms));
    match known {
        Some(known) if known != id => return Err(OTHER_ENTRY),
        Some(_) => {}
        None => {
            stream.with_producers(|producers| producers.remember(producer, name, id, now_ms));
            cx.changed_silently();
        }
    }
    reply.ok();
    Ok(())
}
