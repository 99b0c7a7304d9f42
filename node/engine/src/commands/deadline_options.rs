//! What stands around the parts in `HGETEX`, `HSETEX` and `SADDEX`.

use core::ops::Range;

use crate::command::Args;
use crate::commands::deadlines::{counted, deadline, unknown_argument};
use crate::commands::expiry_options::TimeUnit;
use crate::commands::options::is;
use crate::context::{Expiry, WriteCx};
use crate::error::{CommandError, Result};
use crate::version::{NOT_YET, REDIS_8_8};

/// What `HSETEX` and `SADDEX` say about several lifetimes.
pub const ONE_EXPIRY_OR_KEEPTTL: CommandError =
    CommandError::fixed("ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified");
const NO_TIME: CommandError = CommandError::fixed("ERR missing expire time");

/// In what the commands differ.
pub struct Grammar {
    /// The command's name.
    pub command: &'static str,
    /// What stands before the number of parts.
    pub parts: &'static str,
    /// How many words a part takes.
    pub words: usize,
    /// The options that want all parts to exist, and none, and what is said about both at once.
    pub existence: Option<([&'static str; 2], CommandError)>,
    /// What can stand in the place of a time, and what is said about more than one of these.
    pub untimed: (&'static str, Expiry, CommandError),
    /// What is said if parts are given twice.
    pub repeated: CommandError,
    /// What is said about a number of parts that is none.
    pub bad_count: CommandError,
}

/// What a client asked for.
pub struct Options {
    /// All parts have to exist, or none.
    pub exist: Option<bool>,
    /// What becomes of the deadlines, if that was said.
    pub expiry: Option<Expiry>,
    /// Where the parts stand.
    pub named: Range<usize>,
}

impl Options {
    /// Reads the options.
    ///
    /// # Errors
    /// Redis's texts.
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
    /// Whether an option wants all parts to exist, or none; and what is said about two of them.
    fn wanted(&self, word: &[u8]) -> Option<(bool, CommandError)> {
        let ([all, none], both) = self.existence.as_ref()?;
        let wanted = is(word, all);
        (wanted || is(word, none)).then(|| (wanted, both.clone()))
    }
}
