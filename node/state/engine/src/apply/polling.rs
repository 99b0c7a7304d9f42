//! Answers a write that finds nothing, such as a pop from an absent list, without a log entry.

use alloc::boxed::Box;

use quoris_resp::Writer;

use crate::apply::engine::{Engine, ReadParams, finish_reply};
use crate::command::context::WriteCx;
use crate::command::effects::{Effects, Interests};
use crate::command::feeds::FeedTable;
use crate::command::scripting::Scripting;
use crate::command::spec::Polling;
use crate::command::{Args, Command};
use crate::error::Result;
use crate::keyspace::{KeyHasher, Keyspace};
use crate::rng::Rng;
use crate::settings::Settings;

/// The outcome of a write that has found nothing.
#[derive(Debug)]
pub struct Polled {
    /// An error in its arguments, which has also been written as the reply.
    pub result: Result,
    pub would_block: bool,
}

/// A state without keys. A handler that runs on it checks the arguments and replies as it would in
/// the log.
pub(crate) struct EmptyState {
    keyspace: Keyspace,
    settings: Settings,
    scripting: Scripting,
    feeds: FeedTable,
}

impl Engine {
    /// Writes the reply of a command with [`Polling`] if it would change nothing in the current
    /// state. Otherwise returns `None`, and the command needs a log entry. So does one with a key
    /// that has expired, which it would delete.
    pub fn poll(
        &self,
        params: ReadParams,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Option<Polled> {
        let polling = command.spec.polling?;
        self.keyspace.try_database(params.db)?;
        command.check_slots(&self.keyspace, params.db, &args).ok()?;
        match polling {
            Polling::AbsentSources => {
                let sources = command.spec.key_specs[0].as_ref()?;
                let mut indexes = alloc::vec::Vec::new();
                sources.find_in(args.len(), |index| args.get(index), &mut indexes).ok()?;
                let exists = |index| self.keyspace.find(params.db, args.get(index)).is_some();
                let is_absent = !indexes.into_iter().any(exists);
                is_absent.then(|| self.run_without_keys(params, command, args, reply))
            }
            Polling::Custom(poll) => {
                let would_block = poll(&self.read_cx(params), args)?;
                reply.null_array();
                Some(Polled { result: Ok(()), would_block })
            }
        }
    }

    fn run_without_keys(
        &self,
        params: ReadParams,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Polled {
        let mut state = self.empty_state.take().unwrap_or_else(|| {
            Box::new(EmptyState {
                keyspace: Keyspace::new(1, KeyHasher::new([0; 16])),
                settings: Settings::default(),
                scripting: Scripting::default(),
                feeds: FeedTable::default(),
            })
        });
        let (mut effects, now_ms) = (Effects::default(), params.now_ms.max(self.last_stamp.now_ms));
        let mut cx = WriteCx {
            keyspace: &mut state.keyspace,
            settings: &mut state.settings,
            scripting: &mut state.scripting,
            feeds: &mut state.feeds,
            table: self.table(),
            meter: &self.meter,
            db: 0,
            now_ms,
            entry_time_ms: now_ms,
            version: self.last_stamp.engine_version,
            rng: &mut Rng::new(params.seed),
            effects: &mut effects,
            interests: Interests::default(),
            in_script: false,
        };
        let mark = reply.mark();
        let result = finish_reply(cx.run(command, args, reply), mark, reply);
        assert_eq!(effects.changes, 0, "{} writes without a source", command.spec.name);
        self.empty_state.set(Some(state));
        Polled { result, would_block: effects.would_block }
    }
}
