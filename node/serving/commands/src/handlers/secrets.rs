//! Finds the arguments that the slow log and `MONITOR` must not show.

use quoris_engine::Args;

/// The number and kind of the arguments that follow an option.
pub(super) enum Values {
    Public(usize),
    Secret(usize),
}

/// Returns the positions of the secret values of the options that start at `index`. `values_of`
/// receives each option in lowercase. A value is never taken for an option, whatever it spells.
pub(super) fn secret_values(
    args: &Args<'_>,
    mut index: usize,
    values_of: impl Fn(&[u8]) -> Values,
) -> Vec<usize> {
    let mut secrets = Vec::new();
    while index < args.len() {
        let values = values_of(&args.keyword(index));
        let (Values::Public(count) | Values::Secret(count)) = values;
        let positions = index + 1..args.len().min(index + 1 + count);
        index = positions.end;
        if matches!(values, Values::Secret(_)) {
            secrets.extend(positions);
        }
    }
    secrets
}
