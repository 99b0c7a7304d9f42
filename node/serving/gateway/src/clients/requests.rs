//! Accounts for a request once it has been answered: records its latency, or removes the polls of an
//! [observer](quoris_types::observer) from the traffic statistics.

use quoris_types::latency::Stage;

use super::Clients;
use crate::session::{ConnectionState, Note, Retention, Session};

/// The totals of an observer at the end of its previous request.
#[derive(Clone, Copy, Default)]
struct Totals {
    ordinary_commands: u64,
    bytes_in: u64,
    bytes_out: u64,
}

impl Note for Totals {
    const RETENTION: Retention = Retention::Session;
}

impl Clients {
    #[inline]
    pub(super) fn on_output_flushed(&self, session: &Session) {
        if session.state() != ConnectionState::Ready
            || session.input.len() > 0
            || session.transport.is_output_held()
        {
            return;
        }
        let started_at = session.request_timer.finish();
        if session.labels.is_observer() {
            self.subtract_polls(session);
        } else if let Some(started_at) = started_at {
            self.stats.record_latency(Stage::Request, started_at.elapsed());
        }
    }

    /// Removes a connection from the statistics if it has only polled.
    pub(crate) fn on_connection_closed(&self, session: &Session) {
        if session.labels.is_observer() && session.activity.ordinary_command_count() == 0 {
            self.subtract_polls(session);
            self.stats.connections_received.subtract(1);
        }
    }

    #[cold]
    fn subtract_polls(&self, session: &Session) {
        let before = session.notes.take::<Totals>().unwrap_or_default();
        let now = Totals {
            ordinary_commands: session.activity.ordinary_command_count(),
            bytes_in: session.activity.bytes_in(),
            bytes_out: session.transport.bytes_out(),
        };
        if now.ordinary_commands == before.ordinary_commands {
            self.stats.bytes_in.subtract(now.bytes_in - before.bytes_in);
            self.stats.bytes_out.subtract(now.bytes_out - before.bytes_out);
        }
        session.notes.set(now);
    }
}
