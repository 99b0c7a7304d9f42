//! The calls of a speculative script, which reach `MONITOR`, the slow log and traces only when its
//! entry has committed.

use std::time::Duration;

use quoris_engine::Args;
use quoris_engine::scripting::memory_limit;
use quoris_resp::encode_command;
use quoris_shard_api::parse_spans;

use crate::gateway::Gateway;
use crate::observe::{ExecutedCommand, Source};
use crate::session::Session;

struct HeldCall {
    command_index: u16,
    db: u16,
    duration: Option<Duration>,
    /// The RESP encoding of its arguments.
    request: Vec<u8>,
}

/// The calls of one script that some instrument wants to see.
#[derive(Default)]
pub struct HeldCalls {
    calls: Vec<HeldCall>,
    bytes: usize,
}

impl HeldCalls {
    /// Adds a call. Beyond the script memory limit, drops it and disconnects the monitors.
    pub(super) fn push(&mut self, gateway: &Gateway, executed: &ExecutedCommand<'_>) {
        if self.bytes > memory_limit(gateway.service.headroom()) {
            return gateway.instruments.close_monitors();
        }
        let (ExecutedCommand { entry, args, db, duration, .. }, mut request) =
            (*executed, Vec::new());
        encode_command(&mut request, args.from(0));
        let bytes = size_of::<HeldCall>() + request.capacity();
        gateway.service.note_allocation(bytes);
        self.bytes += bytes;
        self.calls.push(HeldCall { command_index: entry.command_index, db, duration, request });
    }

    /// Reports the calls to the instruments.
    pub(crate) fn report(self, gateway: &Gateway, session: &Session) {
        for HeldCall { command_index, db, duration, request } in self.calls {
            let (entry, spans) = (gateway.registry.entry(command_index), parse_spans(&request));
            let args = Args::new(&request, &spans);
            gateway.instruments.record_command(
                &ExecutedCommand { session, entry, args, db, duration },
                Source::Script,
            );
        }
    }
}
