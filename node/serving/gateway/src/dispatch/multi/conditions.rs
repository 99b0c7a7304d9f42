//! Conditions on `EXEC`: `IFEQ`, `IFNE`, `NX` and `XX`, as in Valkey 9.2.

use quoris_engine::spec::{Arg, block, key, one_of, string};
use quoris_engine::{Args, CommandError, Result};
use quoris_shard_api::{Condition, Predicate};

const BAD_SYNTAX: CommandError = CommandError::fixed("ERR invalid check condition syntax");

/// `[IFEQ key value | IFNE key value | NX key | XX key …]`
pub const CONDITIONS: Arg = one_of(
    "condition",
    &[
        block("ifeq", &[key("key"), string("value")]).after("IFEQ"),
        block("ifne", &[key("key"), string("value")]).after("IFNE"),
        key("key").after("NX"),
        key("key").after("XX"),
    ],
)
.optional()
.multiple();

/// Returns the argument indexes of the keys of an `EXEC`. They are meaningless, but in range, if
/// its conditions are invalid.
pub fn condition_keys(args: &Args<'_>) -> impl Iterator<Item = usize> {
    let has_value = |index: usize| args[index - 1].len() == b"ifeq".len();
    let next = move |index: &usize| {
        (*index < args.len()).then(|| index + 2 + usize::from(has_value(*index)))
    };
    std::iter::successors(Some(2), next).filter(|index| *index < args.len())
}

/// Parses the arguments of `EXEC`. The keys refer to database `db`.
///
/// # Errors
/// Fails on invalid syntax.
pub(crate) fn parse_conditions(args: &Args<'_>, db: u16) -> Result<Vec<Condition>> {
    let (mut conditions, mut rest) = (Vec::new(), args.from(1));
    while let Some(keyword) = rest.next() {
        let key = rest.next().ok_or(BAD_SYNTAX)?.to_vec();
        let mut value = || rest.next().map(<[u8]>::to_vec).ok_or(BAD_SYNTAX);
        let predicate = match keyword.to_ascii_lowercase().as_slice() {
            b"ifeq" => Predicate::Equal(value()?),
            b"ifne" => Predicate::Different(value()?),
            b"nx" => Predicate::Missing,
            b"xx" => Predicate::Present,
            _ => return Err(BAD_SYNTAX),
        };
        conditions.push(Condition { db, key, predicate });
    }
    Ok(conditions)
}
