//! Applies a committed batch that this node proposed.
//!
//! Its commands write their replies directly to the output buffers of the sessions that sent them,
//! which is why this loop is here and not in [`quoris_shard`].

use std::rc::Rc;

use quoris_engine::effects::Effects;
use quoris_engine::scripting::ReadsBecause;
use quoris_engine::spec::Flags;
use quoris_engine::{AHEAD, Applying, Engine, ReadAt, Stamp, Upcoming};
use quoris_resp::{Protocol, Writer};
use tokio::time::Instant;

use crate::blocking::{Waiter, is_nothing, may_wait};
use crate::dispatch::{OUTPUT_PAUSE, silence};
use crate::gateway::Gateway;
use crate::observe::Ran;
use crate::scripts::AsRead;
use crate::session::{Ending, Session};
use crate::tally::Tally;
use crate::tracking::Writers;
use crate::transactions::run_node;
use crate::turn::{Batch, Item, Kind};

/// Runs a batch that this node proposed, and appends the replies to its sessions' outputs.
pub(crate) fn run(gateway: &Rc<Gateway>, stamp: Stamp, batch: &Batch) -> (Effects, Writers) {
    let now = Instant::now();
    let (now_ms, tally) = (gateway.shard.ms_at(now), Tally::new(gateway, now));
    let mut runner = BatchRunner { gateway, batch, now_ms, tally, exec: None, internal: 0 };
    let mut engine = gateway.shard.engine.borrow_mut();
    let mut applying = engine.begin(stamp, gateway.shard.interests.get());
    let (mut first, mut writers) = (0, Writers::new());
    for share in &batch.shares {
        let mut output = gateway.output_of(&share.session);
        let end = share.end as usize;
        for at in first..end {
            if at.is_multiple_of(AHEAD) {
                let items = &batch.items[at..batch.items.len().min(at + AHEAD)];
                prefetch(gateway, applying.engine(), batch, items);
            }
            let (item, mark) = (&batch.items[at], output.len());
            runner.run_internal(&mut applying, at);
            if gateway.tracking.is_on() {
                gateway.tracking.begin_item(applying.effect_count());
            }
            if matches!(item.kind, Kind::Exec(_)) {
                applying.begin_together();
            }
            let apart = match runner.apart(item) {
                None => runner.run(&mut applying, item, &share.session, &mut output),
                apart => apart,
            };
            if let Some(apart) = apart {
                // Release the engine, because the command may borrow it.
                let suspended = applying.suspend();
                drop(engine);
                runner.run_apart(apart, item, &share.session, &mut output);
                engine = gateway.shard.engine.borrow_mut();
                applying = engine.resume(suspended);
            }
            let was_exec = runner.exec.is_some() || matches!(item.kind, Kind::Exec(_));
            runner.close(item, &share.session, &mut output, mark);
            if was_exec && runner.exec.is_none() {
                applying.end_together();
            }
            if output.len() > OUTPUT_PAUSE {
                gateway.check_output(&share.session, &mut output);
            }
        }
        if output.len() > OUTPUT_PAUSE {
            gateway.shard.note_allocation(output.len());
        }
        gateway.output_to(&share.session, output);
        first = end;
        if gateway.tracking.is_on() {
            writers.push((applying.effect_count(), share.session.id));
        }
    }
    runner.tally.close();
    if let Some(received) = batch.received {
        let latency = runner.tally.last_read().saturating_duration_since(received);
        gateway.stats.committed(batch.items.len() as u64, latency);
    }
    gateway.tracking.end_items();
    (applying.finish(), writers)
}

/// Prefetches the memory that up to sixteen items will access.
fn prefetch(gateway: &Gateway, engine: &Engine, batch: &Batch, items: &[Item]) {
    if items.len() < 2 {
        return;
    }
    let mut upcoming = [None; AHEAD];
    for (item, upcoming) in items.iter().zip(&mut upcoming) {
        let group = gateway.registry.entry(item.number).command.spec.group;
        *upcoming = Upcoming::new(item.db, group, &batch.args(item));
    }
    engine.prefetch(&upcoming);
}

/// State for running the items of one batch.
struct BatchRunner<'a> {
    gateway: &'a Rc<Gateway>,
    batch: &'a Batch,
    now_ms: u64,
    tally: Tally<'a>,
    /// The transaction in progress, if any.
    exec: Option<Exec<'a>>,
    /// How many of the batch's internal commands have run.
    internal: usize,
}

/// An item that runs while the entry is suspended and the engine is not borrowed.
#[derive(Clone, Copy)]
enum Apart {
    /// A command that the node handles itself.
    Node,
    /// A read-only script.
    Script(ReadsBecause),
}

/// Progress of a running transaction.
struct Exec<'a> {
    /// The `EXEC` item.
    head: &'a Item,
    /// Offset of the `EXEC` reply in the output buffer.
    mark: usize,
    /// Number of queued commands that have not run yet.
    left: u32,
}

impl<'a> BatchRunner<'a> {
    /// Runs the internal commands that precede an item, as the other replicas do from the payload.
    #[inline]
    fn run_internal(&mut self, applying: &mut Applying<'_>, at: usize) {
        while let Some((_, caller)) =
            self.batch.internal.get(self.internal).filter(|(before, _)| *before as usize == at)
        {
            let (command, args) =
                (self.gateway.registry.entry(caller.number).command, self.batch.args(caller));
            let mut said = Vec::new();
            let mut reply = Writer::new(&mut said, Protocol::Resp2);
            // Internal commands cannot fail, and a failure would be the same on every replica.
            let _ = applying.run(0, command, args, &mut reply);
            self.internal += 1;
        }
    }

    /// Returns how to run `item` if it is known in advance to need the entry suspended.
    #[inline]
    fn apart(&self, item: &Item) -> Option<Apart> {
        let is_script = || self.gateway.registry.entry(item.number).as_read.is_some();
        match item.kind {
            Kind::Node => Some(Apart::Node),
            Kind::Read if is_script() => Some(Apart::Script(ReadsBecause::Stated)),
            _ => None,
        }
    }

    /// Runs an item inside the entry. Returns `Some` if it turns out that it must run detached
    /// instead.
    #[inline]
    fn run(
        &mut self,
        applying: &mut Applying<'_>,
        item: &Item,
        session: &Rc<Session>,
        output: &mut Vec<u8>,
    ) -> Option<Apart> {
        let entry = self.gateway.registry.entry(item.number);
        let mark = output.len();
        let mut reply = Writer::new(output, session.protocol.get());
        let args = self.batch.args(item);
        let is_again = matches!(item.kind, Kind::Attempt | Kind::Look);
        if is_again {
            self.tally.before_again();
        }
        let mut told = None;
        let result = match item.kind {
            Kind::Write | Kind::Attempt => {
                self.tally.before(entry);
                if entry.as_read.is_some() {
                    self.gateway.observed_ahead(session, entry, args, item.db);
                    self.gateway.attend(session);
                }
                let result = applying.run(item.db, entry.command, args, &mut reply);
                if entry.as_read.is_some() {
                    told = Some(self.gateway.dismiss());
                    if applying.asks_node() {
                        output.truncate(mark);
                        return Some(Apart::Script(ReadsBecause::AsksNode));
                    }
                }
                result
            }
            // The connection is closing, so the reply would be discarded.
            Kind::Read if session.ending() == Ending::Now => return None,
            Kind::Read | Kind::Look => {
                self.tally.before(entry);
                let mut reply = reply.with_limit(self.gateway.shard.output_bytes_max());
                applying.read(self.read_at(item, session), entry.command, args, &mut reply)
            }
            Kind::Said => {
                reply.raw(&args[0]);
                return None;
            }
            Kind::Exec(count) => {
                reply.array(count as usize);
                return None;
            }
            Kind::Node => unreachable!("node commands run while the entry is suspended"),
        };
        let time =
            if is_again { Some(self.tally.after_again(entry)) } else { self.tally.after(entry) };
        let ran = Ran { session, entry, args, db: item.db, time };
        if entry.has(Flags::BLOCKING) && self.exec.is_none() {
            let found = match item.kind {
                Kind::Read | Kind::Look => result.is_ok() && !is_nothing(&output[mark..]),
                _ => !applying.found_nothing(),
            };
            let goes_on = if is_again {
                self.after_again(session, &ran, found)
            } else {
                self.after_try(applying.engine(), session, &ran, (found, result.is_err()))
            };
            if goes_on {
                output.truncate(mark);
                return None;
            }
        }
        if let Some(told) = told {
            self.gateway.count_script(item.number, &result, told);
        } else if let Err(error) = result {
            self.gateway.stats.failed(item.number);
            self.gateway.count_error(&error);
        }
        if session.is_remembered.get() && item.kind == Kind::Write {
            self.gateway.remember_script_reads(session, applying.script_reads());
        }
        if !is_again {
            self.gateway.observed(&ran);
        }
        None
    }

    /// Returns the context of a read. Reads inside a transaction use the entry's timestamp.
    fn read_at(&self, item: &Item, session: &Session) -> ReadAt {
        let entry = self.gateway.registry.entry(item.number);
        let now_ms = if self.exec.is_some() { 0 } else { self.now_ms };
        self.gateway.read_at(session, entry, item.db, now_ms)
    }

    /// Handles the result of a retry for a blocked client. Returns `true` if it stays blocked.
    fn after_again(&self, session: &Rc<Session>, ran: &Ran<'_>, found: bool) -> bool {
        if found {
            self.gateway.observed_serving(ran);
            self.gateway.served(session);
        } else {
            self.gateway.not_served(session);
        }
        !found
    }

    /// Handles the first attempt of a blocking command. Returns `true` if the client blocks, in
    /// which case the reply must be discarded.
    fn after_try(
        &self,
        engine: &Engine,
        session: &Rc<Session>,
        ran: &Ran<'_>,
        (found, failed): (bool, bool),
    ) -> bool {
        let (entry, args, db) = (ran.entry, ran.args, ran.db);
        let asks = !found && !failed && may_wait(entry, &args);
        let waits = asks && session.ending() == Ending::Open;
        let early_end = self.gateway.end_of_try(session);
        if waits {
            // The slow log check happens when the client is served.
            self.gateway.observed(&Ran { time: None, ..*ran });
            let now = (engine, Instant::now(), self.gateway.expiry_ms(self.now_ms));
            self.gateway.let_wait(session, Waiter::new(entry, &args, db, now), early_end);
        }
        waits
    }

    /// Runs an item that requires the engine not to be borrowed.
    fn run_apart(
        &mut self,
        apart: Apart,
        item: &Item,
        session: &Rc<Session>,
        output: &mut Vec<u8>,
    ) {
        let entry = self.gateway.registry.entry(item.number);
        let args = self.batch.args(item);
        match apart {
            Apart::Node => {
                self.tally.before(entry);
                run_node(self.gateway, session, entry, args, output);
            }
            Apart::Script(because) => {
                if because != ReadsBecause::AsksNode {
                    self.tally.before(entry);
                    self.gateway.observed_ahead(session, entry, args, item.db);
                }
                let command = entry.as_read.expect("the command is a script");
                let (at, as_read) = (self.read_at(item, session), AsRead { command, because });
                self.gateway.read_script(session, (entry, as_read), at, args, output);
            }
        }
        let time = self.tally.after(entry);
        self.gateway.observed(&Ran { session, entry, args, db: item.db, time });
    }

    /// Completes the reply that starts at `reply_start`. The `EXEC` reply ends with that of its
    /// last command.
    #[inline]
    fn close(&mut self, item: &'a Item, session: &Session, output: &mut Vec<u8>, mark: usize) {
        let (entry, args) = (self.gateway.registry.entry(item.number), self.batch.args(item));
        let ran = Ran { session, entry, args, db: item.db, time: None };
        self.gateway.weigh_reply(output.len() - mark, &ran);
        if let Kind::Exec(left) = item.kind {
            self.exec = Some(Exec { head: item, mark, left });
            session.in_exec.set(true);
        } else if let Some(exec) = &mut self.exec {
            exec.left -= 1;
        } else {
            return silence(session, output, mark);
        }
        if let Some(exec) = self.exec.take_if(|exec| exec.left == 0) {
            session.leave_exec();
            let entry = self.gateway.registry.entry(exec.head.number);
            self.gateway.observed_exec(session, entry, self.batch.args(exec.head));
            silence(session, output, exec.mark);
        }
    }
}
