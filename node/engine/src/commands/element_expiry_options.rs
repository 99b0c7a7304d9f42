//! Option parsing shared by `HGETEX`, `HSETEX` and `SADDEX`. An element is a hash field or set
//! member.

use core::ops::Range;

use crate::command::Args;
use crate::commands::element_expiry::{element_range, parse_expire_time, unknown_argument};
use crate::commands::expiry_options::TimeUnit;
use crate::commands::options::is;
use crate::context::{Expiry, WriteCx};
use crate::error::{CommandError, Result};

/// The error of `HSETEX` and `SADDEX` for conflicting expiration options.
pub const ONE_EXPIRY_OR_KEEPTTL: CommandError =
    CommandError::fixed("ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified");
const MISSING_EXPIRE_TIME: CommandError = CommandError::fixed("ERR missing expire time");

/// The keywords and error replies that differ between these commands.
pub struct OptionSyntax {
    pub command: &'static str,
    /// The keyword before the element count: `fields` or `members`.
    pub keyword: &'static str,
    /// Number of arguments per element.
    pub args_per_element: usize,
    /// The options that require all elements or no elements to exist, and the error for giving more
    /// than one.
    pub existence_options: Option<([&'static str; 2], CommandError)>,
    /// The option that replaces a time (`KEEPTTL` or `PERSIST`), its effect, and the error for
    /// conflicting expiration options.
    pub no_time_option: (&'static str, Expiry, CommandError),
    /// The error for a repeated keyword.
    pub repeated_keyword: CommandError,
    /// The error for an invalid element count.
    pub bad_count: CommandError,
}

/// The parsed options.
pub struct Options {
    /// `Some(true)` if all elements must exist, `Some(false)` if none may exist.
    pub must_exist: Option<bool>,
    /// The requested change to the expiration times, if any.
    pub expiry: Option<Expiry>,
    /// Argument indexes of the elements.
    pub part_args: Range<usize>,
}

impl Options {
    /// Parses the arguments after the key.
    ///
    /// # Errors
    /// Returns Redis's error for an unknown, conflicting or incomplete option.
    pub fn parse(cx: &WriteCx<'_>, args: &Args<'_>, syntax: &OptionSyntax) -> Result<Options> {
        let (no_time_keyword, no_time_expiry, expiry_conflict) = &syntax.no_time_option;
        let (mut exist, mut expiry, mut part_args) = (None, None, None);
        let mut index = 2;
        while let Some(arg) = args.try_get(index) {
            index += 1;
            let requested = if is(arg, no_time_keyword) {
                *no_time_expiry
            } else if let Some(unit) = TimeUnit::from_option(arg) {
                if expiry.is_some() {
                    return Err(expiry_conflict.clone());
                }
                let text = args.try_get(index).ok_or(MISSING_EXPIRE_TIME)?;
                index += 1;
                Expiry::At(parse_expire_time(text, unit, cx.entry_time_ms(), syntax.command)?)
            } else if is(arg, syntax.keyword) {
                if part_args.is_some() {
                    return Err(syntax.repeated_keyword.clone());
                }
                if index == args.len() {
                    return Err(CommandError::arity(syntax.command));
                }
                let range = element_range(args, index, syntax.args_per_element, &syntax.bad_count)?;
                index = range.end;
                part_args = Some(range);
                continue;
            } else {
                let (is_required, conflict) =
                    syntax.parse_existence_option(arg).ok_or_else(|| unknown_argument(arg))?;
                if exist.replace(is_required).is_some() {
                    return Err(conflict);
                }
                continue;
            };
            if expiry.replace(requested).is_some() {
                return Err(expiry_conflict.clone());
            }
        }
        let part_args = part_args.ok_or_else(|| CommandError::arity(syntax.command))?;
        Ok(Options { must_exist: exist, expiry, part_args })
    }
}

impl OptionSyntax {
    /// Parses an existence option. Returns whether the elements must exist, and the error to use if
    /// the option is repeated.
    fn parse_existence_option(&self, arg: &[u8]) -> Option<(bool, CommandError)> {
        let ([all, none], conflict) = self.existence_options.as_ref()?;
        let must_exist = is(arg, all);
        (must_exist || is(arg, none)).then(|| (must_exist, conflict.clone()))
    }
}
