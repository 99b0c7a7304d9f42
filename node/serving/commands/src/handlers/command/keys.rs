//! Key extraction for `COMMAND GETKEYS` and `GETKEYSANDFLAGS`.

use quoris_engine::spec::{Flags, KeyAccess};
use quoris_engine::{Args, Command, CommandError, Result, Run};
use quoris_gateway::registry::Registry;

const INVALID_COMMAND: CommandError = CommandError::fixed("ERR Invalid command specified");
const NO_KEYS: CommandError = CommandError::fixed("ERR The command has no key arguments");
const INVALID_COUNT: CommandError =
    CommandError::fixed("ERR Invalid number of arguments specified for command");
const INVALID_ARGUMENTS: CommandError =
    CommandError::fixed("ERR Invalid arguments specified for command");

/// Number of arguments before the inspected command: `COMMAND GETKEYS`.
const PREFIX_LEN: usize = 2;

/// Returns the keys of the command that starts at the third argument, with their access flags.
///
/// # Errors
/// Returns Redis's errors if the command is unknown, has no keys or has invalid arguments.
pub(super) fn find_keys<'a>(
    registry: &Registry,
    args: &Args<'a>,
) -> Result<Vec<(&'a [u8], KeyAccess)>> {
    let command = inspected_command(registry, args).ok_or(INVALID_COMMAND)?;
    let spec = &command.spec;
    let specs = spec.key_specs.iter().flatten();
    let specs = specs.filter(|keys| keys.access != KeyAccess::NOT_KEY);
    if specs.clone().next().is_none() {
        return Err(NO_KEYS);
    }
    let arg_count = args.len() - PREFIX_LEN;
    if !spec.accepts(arg_count) {
        return Err(INVALID_COUNT);
    }
    let keys_optional = spec.flags.has(Flags::NO_MANDATORY_KEYS);
    let mut found = Vec::new();
    for keys in specs {
        let mut positions = Vec::new();
        if keys.find_in(arg_count, |index| args.get(PREFIX_LEN + index), &mut positions).is_err() {
            return if keys_optional { Ok(found) } else { Err(INVALID_ARGUMENTS) };
        }
        let access = command.effective_access(keys.access, &args.subrequest(PREFIX_LEN));
        found.extend(positions.iter().map(|index| (args.get(PREFIX_LEN + index), access)));
    }
    if found.is_empty() && !keys_optional {
        return Err(INVALID_ARGUMENTS);
    }
    Ok(found)
}

fn inspected_command(registry: &Registry, args: &Args<'_>) -> Option<&'static Command> {
    let (_, command) = registry.table().find(&args[PREFIX_LEN])?;
    if command.spec.flags.has(Flags::INTERNAL) {
        return None;
    }
    match (command.run, args.try_get(PREFIX_LEN + 1)) {
        (Run::Container(subs), Some(sub_name)) => {
            quoris_engine::command::find_subcommand(subs, sub_name)
        }
        _ => Some(command),
    }
}
