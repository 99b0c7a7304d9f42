//! The commands of suggestion dictionaries. As in Redis, they send no keyspace notifications.

use alloc::format;

use quoris_resp::Writer;
use quoris_types::version::EXTENDED_SEARCH;

use crate::command::context::{ReadCx, WriteCx};
use crate::command::options;
use crate::command::spec::{Flags, Group, KeyAccess, Spec, double, integer, key, string, token};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::{CommandError, Result, truncate_arg};
use crate::types::suggestions::{Query, Suggestions, Text};

pub(super) const COMMANDS: &[Command] = &[ADD, DEL, GET, LEN];

const LOGARITHMIC: &str = "O(log(N)) where N is the size of the dictionary";

/// The commands were in a module until Redis 8.0.
const fn spec(name: &'static str, summary: &'static str) -> Spec {
    Spec::new(name, Group::Suggestion, "8.0.0", summary).min_engine_version(EXTENDED_SEARCH)
}

/// `FT.SUGADD key string score [INCR] [PAYLOAD payload]`
const ADD: Command = Command {
    spec: spec("ft.sugadd", "Adds a suggestion to a dictionary, which it creates if necessary.")
        .args(&[
            key("key").access(KeyAccess::MODIFY),
            string("string"),
            double("score"),
            token("incr", "INCR").optional(),
            string("payload").after("PAYLOAD").optional(),
        ])
        .complexity(LOGARITHMIC)
        .flags(Flags::DENYOOM),
    run: Run::Write(Propagation::Verbatim, add),
};

/// FT.SUGDEL key string
const DEL: Command = Command {
    spec: spec("ft.sugdel", "Removes a suggestion. Deletes the dictionary if it was the last.")
        .args(&[key("key").access(KeyAccess::DELETE_PART), string("string")])
        .complexity(LOGARITHMIC),
    run: Run::Write(Propagation::Verbatim, delete),
};

/// `FT.SUGGET key prefix [FUZZY] [WITHSCORES] [WITHPAYLOADS] [MAX max]`
const GET: Command = Command {
    spec: spec("ft.sugget", "Returns the best suggestions that complete a prefix.")
        .args(&[
            key("key"),
            string("prefix"),
            token("fuzzy", "FUZZY").optional(),
            token("withscores", "WITHSCORES").optional(),
            token("withpayloads", "WITHPAYLOADS").optional(),
            integer("max").after("MAX").optional(),
        ])
        .complexity(
            "Typically O(M * log(N)) for M results from N suggestions, and at most O(N * log(N))",
        )
        .redis_difference("Equal scores can be in another order. `TRIM` has no effect."),
    run: Run::Read(get),
};

/// FT.SUGLEN key
const LEN: Command = Command {
    spec: spec("ft.suglen", "Returns the number of suggestions in a dictionary.")
        .args(&[key("key")])
        .flags(Flags::FAST),
    run: Run::Read(|cx, args, reply| {
        reply.count(cx.get::<Suggestions>(&cx.key(&args, 1))?.map_or(0, Suggestions::len));
        Ok(())
    }),
};

const DEFAULT_COUNT: usize = 5;

const BAD_SCORE: CommandError = CommandError::fixed("ERR invalid score");
// Redis sends the following texts without an error code.
const NO_PAYLOAD: CommandError =
    CommandError::fixed("Invalid payload: Expected an argument, but none provided");
const NO_MAX: CommandError = CommandError::fixed("MAX: Expected an argument, but none provided");
const BAD_MAX: CommandError =
    CommandError::fixed("MAX: Could not convert argument to expected type");
const MAX_RANGE: CommandError = CommandError::fixed("MAX: Value is outside acceptable bounds");
const LONG_PREFIX: CommandError =
    CommandError::fixed("Invalid query: the prefix has more than 100 characters");

fn unknown_option(option: &[u8]) -> CommandError {
    CommandError::text(format!("Unrecognized argument: {}", truncate_arg(option)))
}

fn add(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    if args.len() > 7 {
        return Err(CommandError::arity(ADD.spec.name));
    }
    let (mut is_increment, mut payload) = (false, &[][..]);
    let mut parser = args.options(4);
    while let Some(option) = parser.next_keyword() {
        match &*option {
            b"incr" => is_increment = true,
            b"payload" => payload = parser.value().or(Err(NO_PAYLOAD))?,
            _ => return Err(unknown_option(parser.previous())),
        }
    }
    let mut weight = options::double(args.get(3)).or(Err(BAD_SCORE))? as f32;
    let key = cx.key(&args, 1);
    let existing = cx.get::<Suggestions>(&key)?;
    // Redis ignores a score of 0, and a text that is empty or too long.
    let Some(text) = Text::new(args.get(2)).filter(|_| weight != 0.0) else {
        reply.count(existing.map_or(0, Suggestions::len));
        return Ok(());
    };
    if is_increment {
        weight += existing.and_then(|dictionary| dictionary.weight(&text)).unwrap_or(0.0);
    }
    if weight.is_nan() {
        return Err(BAD_SCORE);
    }
    let dictionary = cx.get_or_new::<Suggestions>(&key)?;
    dictionary.insert(text, weight, payload);
    reply.count(dictionary.len());
    cx.record_change_without_event(&key);
    Ok(())
}

fn delete(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let key = cx.key(&args, 1);
    let found = cx.get_mut::<Suggestions>(&key)?.zip(Text::new(args.get(2)));
    let is_removed = found.is_some_and(|(dictionary, text)| dictionary.remove(&text));
    if is_removed {
        if cx.get::<Suggestions>(&key)?.is_some_and(Suggestions::is_empty) {
            cx.remove(&key);
        }
        cx.record_change_without_event(&key);
    }
    reply.integer(is_removed.into());
    Ok(())
}

fn get(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (mut is_fuzzy, mut with_scores, mut with_payloads) = (false, false, false);
    let mut count_max = DEFAULT_COUNT;
    let mut parser = args.options(3);
    while let Some(option) = parser.next_keyword() {
        match &*option {
            b"fuzzy" => is_fuzzy = true,
            b"withscores" => with_scores = true,
            b"withpayloads" => with_payloads = true,
            b"max" => count_max = parse_max(parser.value().or(Err(NO_MAX))?)?,
            b"trim" | b"optimize" => {}
            _ => return Err(unknown_option(parser.previous())),
        }
    }
    let query = Query::new(args.get(2), is_fuzzy).ok_or(LONG_PREFIX)?;
    let Some(dictionary) = cx.get::<Suggestions>(&cx.key(&args, 1))? else {
        reply.array(0);
        return Ok(());
    };
    let found = dictionary.search(&query, count_max, cx.start_meter(&args, reply))?;
    reply.array(found.len() * (1 + usize::from(with_scores) + usize::from(with_payloads)));
    for (suggestion, score) in found {
        reply.bulk(suggestion.text);
        if with_scores {
            reply.double(score.into());
        }
        match suggestion.payload {
            _ if !with_payloads => {}
            [] => reply.null(),
            payload => reply.bulk(payload),
        }
    }
    Ok(())
}

/// As in Redis, a fraction above 1 is rounded down.
fn parse_max(text: &[u8]) -> Result<usize> {
    match options::double(text).or(Err(BAD_MAX))? {
        count if (1.0..=f64::from(u32::MAX)).contains(&count) => Ok(count as usize),
        count if count > 0.0 && count < 1.0 => Err(BAD_MAX),
        _ => Err(MAX_RANGE),
    }
}
