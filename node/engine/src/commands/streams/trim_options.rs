//! The trimming options of `XADD` and `XTRIM`: threshold, approximation, limit and reference
//! policy. The reference policy (`KEEPREF`, `DELREF` or `ACKED`) decides what happens to entries
//! that consumer groups still refer to.

use crate::command::Args;
use crate::commands::options;
use crate::context::WriteCx;
use crate::error::{CommandError, Result};
use crate::settings::Settings;
use crate::spec::{Arg, integer, one_of, string, token};
use crate::types::stream::{ReferencePolicy, Threshold, TrimOptions};

use super::codec;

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
pub(super) struct Options {
    threshold: Option<Threshold>,
    approximate: bool,
    limit: Option<u64>,
    references: Option<ReferencePolicy>,
    pub no_mkstream: bool,
}

impl Options {
    /// Parses the options after the key and returns them with the index of the first other
    /// argument.
    ///
    /// # Errors
    /// Fails if an option has an invalid value or conflicts with another.
    pub fn parse(args: &Args<'_>) -> Result<(Options, usize)> {
        let mut options = Options::default();
        let end = options.parse_from(args, 2)?;
        Ok((options, end))
    }

    /// Parses further options starting at `index` and returns the index of the first other
    /// argument.
    ///
    /// # Errors
    /// Fails if an option has an invalid value or conflicts with another.
    pub fn parse_from(&mut self, args: &Args<'_>, mut index: usize) -> Result<usize> {
        while let Some(arg) = args.try_get(index) {
            let has_value = index + 1 < args.len();
            let consumed = match arg.len() {
                5 if has_value && options::is(arg, "limit") => {
                    self.parse_limit(args.get(index + 1))?;
                    2
                }
                5 if has_value && options::is(arg, "minid") => self.parse_threshold(args, index)?,
                6 if has_value && options::is(arg, "maxlen") => {
                    self.parse_threshold(args, index)?
                }
                10 if options::is(arg, "nomkstream") => {
                    self.no_mkstream = true;
                    1
                }
                _ => usize::from(self.try_parse_references(arg)),
            };
            if consumed == 0 {
                break;
            }
            index += consumed;
        }
        Ok(index)
    }

    fn parse_limit(&mut self, text: &[u8]) -> Result {
        let limit = options::integer(text)?;
        self.limit = Some(u64::try_from(limit).map_err(|_| NEGATIVE_LIMIT)?);
        Ok(())
    }

    /// Parses `MAXLEN | MINID [= | ~] threshold` and returns how many arguments it consumed.
    fn parse_threshold(&mut self, args: &Args<'_>, index: usize) -> Result<usize> {
        if self.threshold.is_some() {
            return Err(MAXLEN_AND_MINID);
        }
        let has_operator = index + 2 < args.len() && matches!(args.get(index + 1), b"~" | b"=");
        self.approximate = has_operator && args.get(index + 1) == b"~";
        let arg_count = 2 + usize::from(has_operator);
        let text = args.get(index + arg_count - 1);
        self.threshold = Some(if options::is(args.get(index), "maxlen") {
            let max_len = options::integer(text)?;
            Threshold::Length(u64::try_from(max_len).map_err(|_| NEGATIVE_LENGTH)?)
        } else {
            Threshold::Id(codec::parse_id(text, 0)?)
        });
        Ok(arg_count)
    }

    /// Parses a reference policy and returns whether it did. A second policy is not treated as an
    /// option.
    fn try_parse_references(&mut self, arg: &[u8]) -> bool {
        let found = parse_reference_policy(arg).filter(|_| self.references.is_none());
        self.references = found.or(self.references);
        found.is_some()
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
pub(super) fn parse_reference_policy(arg: &[u8]) -> Option<ReferencePolicy> {
    match () {
        () if options::is(arg, "keepref") => Some(ReferencePolicy::Keep),
        () if options::is(arg, "delref") => Some(ReferencePolicy::Delete),
        () if options::is(arg, "acked") => Some(ReferencePolicy::Acknowledged),
        () => None,
    }
}
