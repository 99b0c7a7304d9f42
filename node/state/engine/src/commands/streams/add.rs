//! `XADD`.

use quoris_resp::Writer;

use super::codec::{self, write_id};
use super::idempotency;
use super::trim_options::{self, Options};
use crate::command::context::WriteCx;
use crate::command::effects::EventClass;
use crate::command::propagation::rewrite;
use crate::command::spec::{
    Flags, Group, KeyAccess, Spec, Traits, block, key, one_of, string, token,
};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::{CommandError, Result};
use crate::types::stream::{ENTRY_BYTES_MAX, StreamId, StreamLimits};
use crate::types::{Element, Stream};

pub(super) const COMMANDS: &[Command] = &[XADD];

/// `XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED]`
///     [IDMPAUTO producer-id | IDMP producer-id idempotent-id]
///     [MAXLEN | MINID [= | ~] threshold [LIMIT count]] * | id field value [field value …]
const XADD: Command = Command {
    spec: Spec::new("xadd", Group::Stream, "5.0.0", "Appends an entry to a stream.")
        .args(&[
            key("key").access(KeyAccess::MODIFY),
            token("nomkstream", "NOMKSTREAM").optional(),
            trim_options::REFERENCE_POLICY_ARG,
            idempotency::IDEMPOTENCY,
            block(
                "trim",
                &[
                    trim_options::STRATEGY,
                    trim_options::OPERATOR,
                    trim_options::THRESHOLD,
                    trim_options::LIMIT,
                ],
            )
            .optional(),
            one_of("id-selector", &[token("auto-id", "*"), string("id")]),
            block("data", &[string("field"), string("value")]).multiple(),
        ])
        .tips(&["nondeterministic_output"])
        .complexity("O(1) when adding a new entry, O(N) when trimming where N being the number of entries evicted.")
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .traits(Traits::APPENDS_ENTRY),
    run: Run::Write(Propagation::FromReply(rewrite::xadd), xadd),
};

const ZERO_ID: CommandError =
    CommandError::fixed("ERR The ID specified in XADD must be greater than 0-0");
const IDS_EXHAUSTED: CommandError = CommandError::fixed(
    "ERR The stream has exhausted the last possible ID, unable to add more items",
);
const ID_TOO_SMALL: CommandError = CommandError::fixed(
    "ERR The ID specified in XADD is equal or smaller than the target stream top item",
);
const ENTRY_TOO_LARGE: CommandError =
    CommandError::fixed("ERR Elements are too large to be stored");

/// The ID argument of `XADD`.
#[derive(Clone, Copy, Debug)]
enum IdSpec {
    /// `*`
    Auto,
    /// `ms-*`
    AutoSequence(u64),
    Explicit(StreamId),
}

impl IdSpec {
    fn parse(text: &[u8]) -> Result<IdSpec> {
        if text == b"*" {
            return Ok(IdSpec::Auto);
        }
        match codec::parse_auto_sequence_id(text) {
            Some(ms) => Ok(IdSpec::AutoSequence(ms)),
            None => codec::parse_id(text, 0).map(IdSpec::Explicit),
        }
    }

    /// Returns the new entry's ID, given the stream's last ID.
    fn resolve(self, last_id: StreamId, now_ms: u64) -> Result<StreamId> {
        let next = last_id.next().ok_or(IDS_EXHAUSTED)?;
        let id = match self {
            IdSpec::Auto if now_ms > last_id.ms => StreamId::new(now_ms, 0),
            IdSpec::Auto => next,
            // An exhausted sequence number does not carry over to the next millisecond.
            IdSpec::AutoSequence(ms) if ms == last_id.ms => {
                StreamId::new(ms, last_id.seq.checked_add(1).ok_or(ID_TOO_SMALL)?)
            }
            IdSpec::AutoSequence(ms) => StreamId::new(ms, 0),
            IdSpec::Explicit(id) => id,
        };
        if id > last_id { Ok(id) } else { Err(ID_TOO_SMALL) }
    }
}

fn xadd(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (options, index) = Options::parse(&args, true)?;
    let idempotency = options.idempotency;
    let id_spec = args.try_get(index).map(IdSpec::parse).transpose()?;
    // A replayed write comes from a Redis master or AOF. Redis propagates the options together with
    // the ID that it has generated, so an explicit ID is allowed there.
    if idempotency.is_some() && !cx.is_replay() && !matches!(id_spec, None | Some(IdSpec::Auto)) {
        return Err(idempotency::ID_NOT_AUTO_GENERATED);
    }
    let trim = options.trim_operation(cx)?;
    let field_args = args.from(index + 1);
    let has_pairs = field_args.len() >= 2 && field_args.len().is_multiple_of(2);
    let id_spec = id_spec.filter(|_| has_pairs).ok_or_else(|| CommandError::arity("xadd"))?;
    if matches!(id_spec, IdSpec::Explicit(StreamId::MIN)) {
        return Err(ZERO_ID);
    }
    let key = cx.key(&args, 1);
    let last = cx.get::<Stream>(&key)?.map(Stream::last_id);
    let Some(last) = last.or((!options.no_mkstream).then_some(StreamId::MIN)) else {
        reply.null();
        return Ok(());
    };
    let now_ms = cx.entry_time_ms();
    let dedup_key = idempotency
        .map(|idempotency| (idempotency.producer, idempotency.idempotent_id(field_args.clone())));
    // On replay, the upstream master has already appended this entry, so skip deduplication.
    let skips_dedup = cx.is_replay() && matches!(id_spec, IdSpec::Explicit(id) if id > last);
    if let Some((producer, idempotent_id)) = &dedup_key
        && !skips_dedup
        && let Some(stream) = cx.get_mut::<Stream>(&key)?
        && let Some(id) =
            stream.producers().and_then(|producers| producers.find(producer, idempotent_id, now_ms))
    {
        stream.with_producers(|producers| {
            producers.duplicates = producers.duplicates.wrapping_add(1)
        });
        cx.record_silent_change();
        write_id(reply, id);
        return Ok(());
    }
    let id = id_spec.resolve(last, now_ms)?;
    let entry_bytes = field_args.clone().map(|arg| arg.len() as u64).sum();
    if entry_bytes > ENTRY_BYTES_MAX {
        return Err(ENTRY_TOO_LARGE);
    }
    let limits = StreamLimits::new(cx.settings());
    let element = |arg_index: usize| Element::from_bytes(args.get(arg_index));
    let pairs = (index + 1..args.len())
        .step_by(2)
        .map(|arg_index| (element(arg_index), element(arg_index + 1)));
    let stream = cx.get_or_new::<Stream>(&key)?;
    stream.push(id, pairs, entry_bytes, limits);
    if let Some((producer, idempotent_id)) = dedup_key {
        stream.with_producers(|producers| producers.record(producer, &idempotent_id, id, now_ms));
    }
    let trimmed = trim.map(|trim| stream.trim(trim)).unwrap_or_default();
    write_id(reply, id);
    cx.record_change(&key, EventClass::Stream, "xadd");
    if !trimmed.is_empty() {
        cx.note_trimmed(trimmed.ids());
        cx.discard(trimmed);
        cx.notify(EventClass::Stream, "xtrim", &key);
    }
    Ok(())
}
