//! Commands for Redis Functions: `FCALL` and `FUNCTION`.

mod fcall;
mod function;
mod library_sync;

pub(crate) use self::function::APPLY_CHANGE;
use crate::command::Command;

pub(super) const FILES: &[&[Command]] =
    &[fcall::COMMANDS, function::COMMANDS, library_sync::COMMANDS];
