//! Replies to the clients of a batch that was not appended or whose outcome is unknown.

use quoris_engine::CommandError;
use quoris_resp::Writer;

use crate::blocking::End;
use crate::dispatch::silence;
use crate::frontend::settle;
use crate::gateway::Gateway;
use crate::replies;
use crate::session::Session;
use crate::turn::{Failure, Item, Kind};

/// Sends error replies for the pending batch `tag`.
pub(crate) fn fail(gateway: &Gateway, tag: u64, failure: &Failure) {
    gateway.shard.proposal_failed(tag);
    let Some(batch) = gateway.pending.borrow_mut().take(tag) else {
        gateway.pending.borrow_mut().settle(tag);
        return gateway.waits.resume_in_flight();
    };
    let mut first = 0;
    for share in &batch.shares {
        let session = &*share.session;
        let (tls, leader) = (session.is_encrypted.get(), failure.leader());
        let leader = leader.and_then(|leader| gateway.routes().client_address(leader, tls));
        let mut output = gateway.output_of(session);
        let mut items = &batch.items[first..share.end as usize];
        while let [item, behind @ ..] = items {
            let inside = match item.kind {
                Kind::Exec(count) => &behind[..count as usize],
                _ => &[],
            };
            items = &behind[inside.len()..];
            if matches!(item.kind, Kind::Attempt | Kind::Look) {
                match failure {
                    Failure::Unknown if item.kind == Kind::Attempt => {
                        gateway.not_served(&share.session);
                        gateway.end_wait(&share.session, End::Error(replies::OUTCOME_UNKNOWN));
                    }
                    _ => gateway.not_served(&share.session),
                }
                continue;
            }
            gateway.end_of_try(session);
            if item.kind == Kind::Said {
                let mark = output.len();
                output.extend_from_slice(&batch.args(item)[0]);
                silence(session, &mut output, mark);
                continue;
            }
            // A transaction is redirected by the slot of its first key.
            let keyed = inside.iter().find(|item| key_of(gateway, item).is_some()).unwrap_or(item);
            let error = {
                let (args, key) = (batch.args(keyed), key_of(gateway, keyed));
                failure.reply(item.kind, &args, key, leader.as_ref())
            };
            refuse(gateway, session, &mut output, item, &error);
        }
        gateway.output_to(session, output);
        settle(gateway, share);
        first = share.end as usize;
    }
    gateway.pending.borrow_mut().reuse(batch);
    gateway.waits.resume_in_flight();
    gateway.try_ready();
    gateway.flusher.wake();
}

fn key_of(gateway: &Gateway, item: &Item) -> Option<usize> {
    gateway.registry.entry(item.number).keys.first()
}

fn refuse(
    gateway: &Gateway,
    session: &Session,
    output: &mut Vec<u8>,
    item: &Item,
    error: &CommandError,
) {
    let mark = output.len();
    Writer::new(output, session.protocol.get()).error(error.as_str());
    gateway.stats.rejected(item.number);
    gateway.count_error(error);
    silence(session, output, mark);
}
