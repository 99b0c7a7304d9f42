//! Commands for Redis Functions: `FCALL` and `FUNCTION`.

mod fcall;
mod function;
mod library_sync;

pub(in crate::commands) use self::fcall::FCALL_RO;
pub(crate) use self::function::APPLY_CHANGE;
use crate::command::Command;

pub(super) const COMMANDS: &[Command] = &[
    fcall::FCALL,
    fcall::FCALL_RO,
    function::FUNCTION,
    function::APPLY_CHANGE,
    library_sync::SYNC_LIBRARIES,
    library_sync::MARK_REQUESTED,
];
