//! Commands for Redis Functions: `FCALL` and `FUNCTION`.

mod cluster;
mod fcall;
mod function;

pub(in crate::commands) use self::fcall::FCALL_RO;
use crate::command::Command;

pub(super) const COMMANDS: &[Command] = &[
    fcall::FCALL,
    fcall::FCALL_RO,
    function::FUNCTION,
    cluster::SYNC_LIBRARIES,
    cluster::MARK_REQUESTED,
];
