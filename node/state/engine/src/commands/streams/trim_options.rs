//! The trimming options of `XADD` and `XTRIM`: threshold, approximation, limit and reference
//! policy. The reference policy (`KEEPREF`, `DELREF` or `ACKED`) decides what happens to entries
//! that consumer groups still refer to.

use super::codec;
use super::idempotency::{Idempotency, REPEATED_OPTION};
use crate::command::Args;
use crate::command::context::WriteCx;
use crate::command::options::Keyword;
use crate::command::spec::{Arg, integer, one_of, string, token};
use crate::error::{CommandError, Result};
use crate::settings::Settings;
use crate::types::stream::{ReferencePolicy, Threshold, TrimOptions};

pub(super) const STRATEGY: Arg =
    one_of("strategy", &[token("maxlen", "MAXLEN"), token("minid", "MINID")]);
pub(super) const OPERATOR: Arg =
    one_of("operator", &[token("equal", "="), token("approximately", "~")]).optional();
pub(super) const THRESHOLD: Arg = string("threshold");
pub(super) const LIMIT: Arg = integer("count").after("LIMIT").optional();
pub(super) const REFERENCE_POLICY_ARG: Arg = one_of(
    "condition",
    &[token("keepref", "KEEPREF"), token("delref", "DELREF"), token("acked", "ACKED")],
)
.optional();

const MAXLEN_AND_MINID: CommandError = CommandError::fixed(
    "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
);
const NEGATIVE_LENGTH: CommandError = CommandError::fixed("ERR The MAXLEN argument must be >= 0.");
const NEGATIVE_LIMIT: CommandError = CommandError::fixed("ERR The LIMIT argument must be >= 0.");
const LIMIT_NEEDS_STRATEGY: CommandError = CommandError::fixed(
    "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
);
const LIMIT_NEEDS_APPROXIMATE: CommandError =
    CommandError::fixed("ERR syntax error, LIMIT cannot be used without the special ~ option");

/// The options of `XTRIM`, or those before the ID of `XADD`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Options<'a> {
    pub idempotency: Option<Idempotency<'a>>,
    threshold: Option<Threshold>,
    approximate: bool,
    limit: Option<u64>,
    pub references: Option<ReferencePolicy>,
    pub no_mkstream: bool,
}

impl<'a> Options<'a> {
    /// Parses the options after the key and returns them with the index of the first other
    /// argument.
    ///
    /// # Errors
    /// Fails if an option has an invalid value or conflicts with another.
    pub fn parse(args: &Args<'a>, is_xadd: bool) -> Result<(Self, usize)> {
        let mut options = Options::default();
        let mut parser = args.options(2);
        while let Some(option) = parser.next_keyword() {
            match &*option {
                b"limit" if parser.has_more() => {
                    options.limit = Some(parser.integer_in(0.., NEGATIVE_LIMIT)?);
                }
                b"maxlen" | b"minid" if parser.has_more() => {
                    if options.threshold.is_some() {
                        return Err(MAXLEN_AND_MINID);
                    }
                    // An operator in the last position is taken for the threshold.
                    options.approximate =
                        parser.remaining() >= 2 && !parser.accept("=") && parser.accept("~");
                    options.threshold = Some(match &*option {
                        b"maxlen" => Threshold::Length(parser.integer_in(0.., NEGATIVE_LENGTH)?),
                        _ => Threshold::Id(codec::parse_id(parser.value()?, 0)?),
                    });
                }
                b"nomkstream" => options.no_mkstream = true,
                b"keepref" | b"delref" | b"acked" if options.references.is_none() => {
                    options.references = parse_reference_policy(&option);
                }
                b"idmp" | b"idmpauto"
                    if is_xadd && parser.remaining() > usize::from(&*option == b"idmp") =>
                {
                    let idempotency = Idempotency::parse(&mut parser, &*option == b"idmpauto")?;
                    if options.idempotency.replace(idempotency).is_some() {
                        return Err(REPEATED_OPTION);
                    }
                }
                _ => return Ok((options, parser.position() - 1)),
            }
        }
        Ok((options, parser.position()))
    }

    /// Returns whether neither a threshold nor a non-zero `LIMIT` was given.
    pub fn has_no_strategy(&self) -> bool {
        self.threshold.is_none() && self.limit.unwrap_or(0) == 0
    }

    /// Returns the requested trim operation, if any.
    ///
    /// # Errors
    /// Fails if `LIMIT` is given without an approximate threshold.
    pub fn trim_operation(&self, cx: &WriteCx<'_>) -> Result<Option<TrimOptions>> {
        let Some(threshold) = self.threshold else {
            return match self.limit {
                None => Ok(None),
                Some(0) => Err(LIMIT_NEEDS_APPROXIMATE),
                Some(_) => Err(LIMIT_NEEDS_STRATEGY),
            };
        };
        let limit = match self.limit {
            Some(_) if !self.approximate => return Err(LIMIT_NEEDS_APPROXIMATE),
            Some(limit) => limit,
            None if self.approximate => default_limit(cx.settings()),
            None => 0,
        };
        let references = self.references.unwrap_or_default();
        // `DELREF` and `ACKED` check every entry anyway, so they always trim exactly.
        let approximate = self.approximate && references == ReferencePolicy::Keep;
        Ok(Some(TrimOptions { threshold, approximate, limit, references }))
    }
}

/// Returns the default `LIMIT` of an approximate trim: the capacity of 100 stream nodes.
fn default_limit(settings: &Settings) -> u64 {
    match settings.stream_node_entries.saturating_mul(100) {
        0 => 10_000,
        limit => limit.min(1_000_000),
    }
}

/// Parses `KEEPREF`, `DELREF` or `ACKED`.
pub(super) fn parse_reference_policy(option: &Keyword) -> Option<ReferencePolicy> {
    match &**option {
        b"keepref" => Some(ReferencePolicy::Keep),
        b"delref" => Some(ReferencePolicy::Delete),
        b"acked" => Some(ReferencePolicy::Acknowledged),
        _ => None,
    }
}
