//! Option parsing shared by `HGETEX`, `HSETEX` and `SADDEX`. A "part" is a hash field or set
//! member.

use core::ops::Range;

use crate::command::Args;
use crate::commands::deadlines::{counted, deadline, unknown_argument};
use crate::commands::expiry_options::TimeUnit;
use crate::commands::options::is;
use crate::context::{Expiry, WriteCx};
use crate::error::{CommandError, Result};
use crate::version::{NOT_YET, REDIS_8_8};

/// The error of `HSETEX` and `SADDEX` for conflicting expiration options.
pub const ONE_EXPIRY_OR_KEEPTTL: CommandError =
    CommandError::fixed("ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified");
const NO_TIME: CommandError = CommandError::fixed("ERR missing expire time");

/// The keywords and error replies that differ between these commands.
pub struct Grammar {
    pub command: &'static str,
    /// The keyword before the part count: `fields` or `members`.
    pub parts: &'static str,
    /// Number of arguments per part.
    pub words: usize,
    /// The options that require all parts or no parts to exist, and the error for giving more than
    /// one.
    pub existence: Option<([&'static str; 2], CommandError)>,
    /// The option that replaces a time (`KEEPTTL` or `PERSIST`), its effect, and the error for
    /// conflicting expiration options.
    pub untimed: (&'static str, Expiry, CommandError),
    /// The error for a repeated keyword.
    pub repeated: CommandError,
    /// The error for an invalid part count.
    pub bad_count: CommandError,
}

/// The parsed options.
pub struct Options {
    /// `Some(true)` if all parts must exist, `Some(false)` if none may exist.
    pub exist: Option<bool>,
    /// The requested change to the expiration times, if any.
    pub expiry: Option<Expiry>,
    /// Argument indexes of the parts.
    pub named: Range<usize>,
}

impl Options {
    /// Parses the arguments after the key.
    ///
    /// # Errors
    /// Returns Redis's error for an unknown, conflicting or incomplete option.
    pub fn parse(cx: &WriteCx<'_>, args: &Args<'_>, grammar: &Grammar) -> Result<Options> {
        let (untimed, unchanged, one_expiry) = &grammar.untimed;
        let (mut exist, mut expiry, mut named) = (None, None, None);
        let mut at = 2;
        while let Some(word) = args.try_get(at) {
            at += 1;
            let given = if is(word, untimed) {
                *unchanged
            } else if let Some(unit) = TimeUnit::of_option(word) {
                if expiry.is_some() {
                    return Err(one_expiry.clone());
                }
                let text = args.try_get(at).ok_or(NO_TIME)?;
                at += 1;
                Expiry::At(deadline(text, unit, cx.stamp_ms(), grammar.command)?)
            } else if is(word, grammar.parts) {
                if named.is_some() {
                    return Err(grammar.repeated.clone());
                }
                if at == args.len() {
                    return Err(CommandError::arity(grammar.command));
                }
                let places = counted(args, at, grammar.words, &grammar.bad_count)?;
                at = places.end;
                named = Some(places);
                continue;
            } else {
                let (wanted, both) = grammar.wanted(word).ok_or_else(|| unknown_argument(word))?;
                if exist.replace(wanted).is_some() {
                    return Err(both);
                }
                continue;
            };
            if expiry.replace(given).is_some() {
                return Err(one_expiry.clone());
            }
        }
        let named = named.ok_or_else(|| CommandError::arity(grammar.command))?;
        if named.end < args.len() && !cx.knows(REDIS_8_8) {
            return Err(NOT_YET);
        }
        Ok(Options { exist, expiry, named })
    }
}

impl Grammar {
    /// Parses an existence option. Returns whether the parts must exist, and the error to use if
    /// the option is repeated.
    fn wanted(&self, word: &[u8]) -> Option<(bool, CommandError)> {
        let ([all, none], both) = self.existence.as_ref()?;
        let wanted = is(word, all);
        (wanted || is(word, none)).then(|| (wanted, both.clone()))
    }
}
