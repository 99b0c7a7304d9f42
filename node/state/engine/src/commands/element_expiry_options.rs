//! Option parsing shared by `HGETEX`, `HSETEX` and `SADDEX`. An element is a hash field or set
//! member.

use core::ops::Range;

use crate::command::Args;
use crate::command::context::{Expiry, WriteCx};
use crate::commands::element_expiry::{element_range, parse_expire_time, unknown_argument};
use crate::commands::expiry_options::TimeUnit;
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
        let mut parser = args.options(2);
        while let Some(option) = parser.next_keyword() {
            let unit = TimeUnit::from_option(&option);
            if unit.is_some() || &*option == no_time_keyword.as_bytes() {
                if expiry.is_some() {
                    return Err(expiry_conflict.clone());
                }
                expiry = Some(*no_time_expiry);
                if let Some(unit) = unit {
                    let text = parser.value().map_err(|_| MISSING_EXPIRE_TIME)?;
                    let at_ms = parse_expire_time(text, unit, cx.entry_time_ms(), syntax.command)?;
                    expiry = Some(Expiry::At(at_ms));
                }
            } else if &*option == syntax.keyword.as_bytes() {
                if part_args.is_some() {
                    return Err(syntax.repeated_keyword.clone());
                }
                if !parser.has_more() {
                    return Err(CommandError::arity(syntax.command));
                }
                part_args =
                    Some(element_range(&mut parser, syntax.args_per_element, &syntax.bad_count)?);
            } else if let Some(([all, none], conflict)) = &syntax.existence_options
                && [all.as_bytes(), none.as_bytes()].contains(&&*option)
            {
                if exist.replace(&*option == all.as_bytes()).is_some() {
                    return Err(conflict.clone());
                }
            } else {
                return Err(unknown_argument(parser.previous()));
            }
        }
        let part_args = part_args.ok_or_else(|| CommandError::arity(syntax.command))?;
        Ok(Options { must_exist: exist, expiry, part_args })
    }
}
