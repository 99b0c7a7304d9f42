//! Carries out the actions of this gateway's [coordinator](quoris_transactions::coordinator).

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use quoris_engine::Args;
use quoris_engine::spec::Group;
use quoris_engine::transactions::{ShardRequest, ShardResponse};
use quoris_forwarding::gateway::{Next, Split};
use quoris_resp::encoded::is_error;
use quoris_resp::split_reply;
use quoris_shard_api::{UnblockReason, parse_spans};
use quoris_transactions::coordinator::{JobStep, Limits, Outcome, Output, Request, SendRequest};
use quoris_transactions::{ClientId, TransactionId};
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
            let sender = Rc::downgrade(gateway);
            let send: SendRequest = Box::new(move |client, request| {
                let gateway = sender.upgrade();
                Box::pin(async move { serve_job(&*gateway?, id, client, request).await })
            });
            let run = Rc::clone(&gateway.service).run_on_copies(sessions, job, send);
            let (forwarder, cluster) = (Rc::clone(&gateway.forwarder), Rc::clone(&gateway.cluster));
            gateway.tasks.spawn_later(async move {
                let result = run.await;
                let topology = cluster.view.topology();
                forwarder.borrow_mut().on_computed(id, result, &topology, Instant::now());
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

/// Carries out a request of a job. Returns `None` if its attempt has ended.
async fn serve_job(
    gateway: &Gateway,
    id: TransactionId,
    client: ClientId,
    request: ShardRequest,
) -> Option<ShardResponse> {
    let start = |step| {
        gateway.forwarder.borrow_mut().on_job_step(
            id,
            step,
            &gateway.cluster.view.topology(),
            Instant::now(),
        )
    };
    let (db, merge, command) = match request {
        ShardRequest::Call(call) => return start(JobStep::Call(call)).await.ok(),
        ShardRequest::Lock(keys) => return start(JobStep::Lock(client, keys)).await.ok(),
        ShardRequest::ReadDatabase { db, merge, command } => (db, merge, command),
    };
    let spans = parse_spans(&command);
    let args = Args::new(&command, &spans);
    let mut split = Split::by_slot(merge, args.try_get(1), 0);
    loop {
        let next = {
            let topology = gateway.cluster.view.topology();
            split.next(&args, db, &topology, gateway.forwarder.borrow_mut().owners(&topology))
        };
        let shard = match next {
            Next::Parts(parts) => parts[0].target.shard,
            Next::Done(reply) => return Some(ShardResponse { reply, keys: Vec::new() }),
            Next::Unassigned => return None,
        };
        let step = JobStep::ReadDatabase { client, shard, db, command: command.clone() };
        split.on_reply(shard, &start(step).await.ok()?.reply);
    }
}

/// Counts and monitors the commands as the client has sent them. The leaders see only their parts.
fn record(gateway: &Gateway, session: &Session, request: &Request, outcome: &Outcome) {
    match outcome {
        Outcome::Done { replies, writes, .. } => {
            writes.iter().for_each(|(shard, index)| record_write(gateway, session, *shard, *index));
            // Most replies have no error, which this finds out faster than parsing them.
            let first = replies.as_deref().filter(|it| it.contains(&b'-')).and_then(split_reply);
            let replies = std::iter::successors(first, |it| split_reply(it.1));
            for (error, _) in replies.filter(|it| is_error(it.0)) {
                let code = error[1..].split(u8::is_ascii_whitespace).next().unwrap_or_default();
                gateway.stats.record_script_error(&quoris_resp::excerpt(code));
            }
        }
        Outcome::Blocked(_) => {}
        _ => return,
    }
    let (mut name, mut script_count, mut called) =
        ("", 0, Vec::with_capacity(request.unit_count()));
    for (db, args) in request.commands() {
        let Some(entry) = gateway.registry.find(&args) else { continue };
        if entry.multi_role != MultiRole::Exec {
            name = entry.command.spec.name;
        }
        script_count += u64::from(entry.command.spec.group == Group::Scripting);
        if !request.options.has_blocked {
            called.push(entry.command_index);
            let executed = ExecutedCommand { session, entry, args, db, duration: None };
            gateway.instruments.record_command(&executed, Source::Client);
        }
    }
    for run in called.chunk_by(u16::eq) {
        gateway.stats.record_calls(run[0], run.len() as u64, Duration::ZERO);
    }
    let costs = [
        (&gateway.large_copies, u64::from(request.copied_bytes > LARGE_COPY_BYTES)),
        (&gateway.cross_slot_scripts, if request.spans_shards() { script_count } else { 0 }),
        (&gateway.contended, u64::from(request.has_waited && !request.options.is_divisible)),
    ];
    if let Some((stats, count)) = costs.into_iter().find(|(_, count)| *count > 0) {
        let topology = gateway.cluster.view.topology();
        let mut keys = KeySet::new(topology.colocation());
        for (db, key) in request.key_names() {
            keys.add(db, key);
        }
        stats.add(&keys, 0, name, count);
    }
}
