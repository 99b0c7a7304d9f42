//! Carries out the actions of this gateway's [coordinator](quoris_transactions::coordinator).

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use quoris_resp::encoded::is_error;
use quoris_resp::split_reply;
use quoris_shard_api::UnblockReason;
use quoris_transactions::coordinator::{Limits, Outcome, Output, Request};
use tokio::time::{Instant, sleep_until};

use super::client::{advance, record_write};
use super::route::ClientView;
use crate::gateway::Gateway;
use crate::observe::{ExecutedCommand, Source};
use crate::registry::MultiRole;
use crate::routing::cross_slot::KeySet;
use crate::session::Session;

/// A request that copies more is counted as costly.
const LARGE_COPY_BYTES: usize = 1 << 20;

/// Runs until dropped.
pub(super) async fn run(gateway: Rc<Gateway>) {
    let mut timer = pin!(sleep_until(Instant::now()));
    poll_fn(|cx| {
        let limits = Limits {
            step_timeout: gateway.cluster.peers.timing().election_max,
            request_timeout: super::outbound::request_timeout(&gateway),
            reply_bytes_max: gateway.clients.output_bytes_max() / 2,
        };
        let now = Instant::now();
        let poll = || gateway.forwarder.borrow_mut().coordinator().poll(cx, &limits, now);
        while let Poll::Ready(output) = poll() {
            handle(&gateway, output);
        }
        if let Some(deadline) = gateway.forwarder.borrow_mut().coordinator().next_deadline() {
            if timer.deadline() != deadline {
                timer.as_mut().reset(deadline);
            }
            if timer.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
        Poll::<()>::Pending
    })
    .await;
}

fn handle(gateway: &Rc<Gateway>, output: Output) -> Option<()> {
    match output {
        Output::Send(shard, id, step) => gateway.forwarder.borrow_mut().send_step(shard, id, step),
        Output::Compute(id, job) => {
            // A client that disconnects cancels its request.
            let sessions = job.units.iter().map(|unit| gateway.clients.get(unit.client));
            let sessions = sessions.collect::<Option<_>>()?;
            let forwarder = Rc::clone(&gateway.forwarder);
            let send_call =
                move |call| forwarder.borrow_mut().coordinator().call(id, call, Instant::now());
            let run = Rc::clone(&gateway.service).run_on_copies(sessions, job, Box::new(send_call));
            let forwarder = Rc::clone(&gateway.forwarder);
            gateway.tasks.spawn_later(async move {
                let result = run.await;
                forwarder.borrow_mut().coordinator().on_computed(id, result, Instant::now());
            });
        }
        Output::Finished(request, outcome) => {
            let session = gateway.clients.get(request.options.client)?;
            record(gateway, &session, &request, &outcome);
            let view = ClientView { gateway, session: &session };
            session.standalone()?.borrow_mut().on_outcome(
                &mut gateway.forwarder.borrow_mut(),
                outcome,
                &view,
            );
            advance(gateway, &session);
        }
        Output::Wake(client) => {
            let session = gateway.clients.get(client)?;
            session.standalone()?.borrow_mut().wake();
            advance(gateway, &session);
        }
        Output::TimedOut(client) => {
            gateway.unblock(&*gateway.clients.get(client)?, UnblockReason::Timeout);
        }
    }
    Some(())
}

/// Counts and monitors the commands as the client has sent them. The leaders see only their parts.
fn record(gateway: &Gateway, session: &Session, request: &Request, outcome: &Outcome) {
    match outcome {
        Outcome::Done { replies, writes, .. } => {
            writes.iter().for_each(|(shard, index)| record_write(gateway, session, *shard, *index));
            let first = split_reply(replies.as_deref().unwrap_or_default());
            let replies = std::iter::successors(first, |it| split_reply(it.1));
            for (error, _) in replies.filter(|it| is_error(it.0)) {
                let code = error[1..].split(u8::is_ascii_whitespace).next().unwrap_or_default();
                gateway.stats.record_script_error(&quoris_resp::excerpt(code));
            }
        }
        Outcome::Blocked(_) => {}
        _ => return,
    }
    let mut name = "";
    for (db, args) in request.commands() {
        let Some(entry) = gateway.registry.find(&args) else { continue };
        if entry.multi_role != MultiRole::Exec {
            name = entry.command.spec.name;
        }
        if !request.options.has_blocked {
            gateway.stats.record_calls(entry.command_index, 1, Duration::ZERO);
            let executed = ExecutedCommand { session, entry, args, db, duration: None };
            gateway.instruments.record_command(&executed, Source::Client);
        }
    }
    if request.has_waited && !request.options.is_divisible
        || request.copied_bytes > LARGE_COPY_BYTES
    {
        let topology = gateway.cluster.view.topology();
        let mut keys = KeySet::new(topology.colocation());
        for (db, key) in request.key_names() {
            keys.add(db, key);
        }
        let is_copy = request.copied_bytes > LARGE_COPY_BYTES;
        (if is_copy { &gateway.large_copies } else { &gateway.contended }).record(&keys, 0, name);
    }
}
