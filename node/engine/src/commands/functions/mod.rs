//! Commands for Redis Functions: `FCALL` and `FUNCTION`.

mod fcall;
mod function;
mod library_sync;

pub(in crate::commands) use self::fcall::FCALL_RO;
use crate::command::Command;

pub(super) const COMMANDS: &[Command] = &[
    fcall::FCALL,
    fcall::FCALL_RO,
    function::FUNCTION,
    library_sync::SYNC_LIBRARIES,
    library_sync::MARK_REQUESTED,
];
