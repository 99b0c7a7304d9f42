//! Replies to the clients of a batch that was not appended or whose outcome is unknown.

use quoris_engine::CommandError;
use quoris_resp::Writer;

use crate::batch::{Failure, Item, ItemKind};
use crate::blocking::UnblockReason;
use crate::dispatch::apply_reply_mode;
use crate::frontend::resume_after_batch;
use crate::gateway::Gateway;
use crate::node_error;
use crate::session::Session;

/// Sends error replies for the pending batch whose proposal is identified by `tag`.
pub(crate) fn fail_batch(gateway: &Gateway, tag: u64, failure: &Failure) {
    gateway.shard.proposal_failed(tag);
    let Some(batch) = gateway.pending_batches.borrow_mut().take(tag) else {
        gateway.pending_batches.borrow_mut().resolve_in_doubt(tag);
        return gateway.parked.resume_in_flight();
    };
    let stopped_script = batch.execution.as_ref().and_then(|it| it.stopped_script.as_ref());
    let mut start = 0;
    for range in &batch.client_ranges {
        let session = &*range.session;
        let (uses_tls, leader) = (session.is_encrypted.get(), failure.leader());
        let leader = leader.and_then(|leader| gateway.routes().client_address(leader, uses_tls));
        let mut output = gateway.take_output(session);
        let mut items = &batch.items[start..range.end as usize];
        while let [item, rest @ ..] = items {
            let queued = match item.kind {
                ItemKind::Exec(count) => &rest[..count as usize],
                _ => &[],
            };
            let first_index = range.end as usize - items.len();
            items = &rest[queued.len()..];
            if item.kind.is_retry() {
                match failure {
                    Failure::Unknown if item.kind == ItemKind::BlockedWrite => {
                        gateway.on_attempt_failed(&range.session);
                        gateway.unblock_client(
                            &range.session,
                            UnblockReason::Error(node_error::OUTCOME_UNKNOWN),
                        );
                    }
                    _ => gateway.on_attempt_failed(&range.session),
                }
                continue;
            }
            gateway.finish_first_attempt(session);
            if item.kind == ItemKind::ReadyReply {
                let reply_start = output.len();
                Writer::new(&mut output, session.protocol.get()).raw(&batch.args(item)[0]);
                apply_reply_mode(session, &mut output, reply_start);
                continue;
            }
            // A transaction is redirected by the slot of its first key.
            let keyed_item =
                queued.iter().find(|item| first_key_index(gateway, item).is_some()).unwrap_or(item);
            let error = match stopped_script {
                Some((index, error))
                    if (first_index..=first_index + queued.len()).contains(index) =>
                {
                    error.clone()
                }
                _ => {
                    let (args, key) =
                        (batch.args(keyed_item), first_key_index(gateway, keyed_item));
                    failure.error_reply(item.kind, &args, key, leader.as_ref())
                }
            };
            write_rejection(gateway, session, &mut output, item, &error);
        }
        gateway.restore_output(session, output);
        resume_after_batch(gateway, range);
        start = range.end as usize;
    }
    gateway.pending_batches.borrow_mut().reuse(batch);
    gateway.parked.resume_in_flight();
    gateway.serve_ready_keys();
    gateway.flusher.wake();
}

fn first_key_index(gateway: &Gateway, item: &Item) -> Option<usize> {
    gateway.registry.entry(item.command_index).keys.first()
}

fn write_rejection(
    gateway: &Gateway,
    session: &Session,
    output: &mut Vec<u8>,
    item: &Item,
    error: &CommandError,
) {
    let reply_start = output.len();
    Writer::new(output, session.protocol.get()).error(error.as_str());
    gateway.stats.record_rejected(item.command_index);
    gateway.count_error(error);
    apply_reply_mode(session, output, reply_start);
}
