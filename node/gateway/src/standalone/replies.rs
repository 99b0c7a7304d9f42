//! Matches the leader's replies with a client's units, and appends them to its output.

use std::rc::Rc;

use quoris_engine::sessions::SMALL_REPLY_BYTES;
use quoris_proto::forwarding as wire;
use quoris_resp::{Writer, split_reply};
use quoris_shard_api::Transaction;
use quoris_types::LogIndex;

use super::{advance, fail_unit};
use crate::gateway::Gateway;
use crate::node_error;
use crate::session::{
    Kind, Part, Session, Standalone, Status, Unit, UnitKind, Watch, apply_reply_mode,
};

/// Handles the response to a client's request.
pub(super) fn on_response(gateway: &Rc<Gateway>, session: &Rc<Session>, response: &wire::Response) {
    let Some(state) = session.standalone() else { return };
    let mut client = state.borrow_mut();
    if client.status != Status::Sent {
        return;
    }
    if response.replies.is_empty() {
        if client.unblock.is_some() {
            drop(client);
            return advance(gateway, session);
        }
        // The leader cannot serve it yet.
        client.status = Status::Unsent;
        if client.topology_epoch != gateway.cluster.view.topology().epoch()
            && !gateway.routing.is_single_shard()
        {
            gateway.forwarder.topology_changed.notify_one();
        }
        return gateway.forwarder.hold(session, &mut client);
    }
    if let Some(shard) = client.shard.filter(|_| response.log_index > 0) {
        session.record_write(shard);
        if shard == gateway.forwarder.own_shard {
            session.last_write_index.set(Some(LogIndex(response.log_index)));
        }
        if response.replies.len() > SMALL_REPLY_BYTES {
            gateway.forwarder.release(shard, session.id, client.number);
        }
    }
    client.held_since = None;
    let is_split = client.split().is_some();
    drop(client);
    deliver(gateway, session, &response.replies);
    advance(gateway, session);
    if is_split {
        // The connection's task does not run between two parts.
        gateway.clients.update_client_memory(session);
    }
}

/// Delivers the stored replies to the executed prefix of a request that was in doubt.
pub(super) fn on_executed(gateway: &Rc<Gateway>, session: &Rc<Session>, executed: &wire::Executed) {
    let Some(state) = session.standalone() else { return };
    gateway.forwarder.stats.recovered_requests.update(|count| count + 1);
    let mut client = state.borrow_mut();
    client.held_since = None;
    client.shard.inspect(|shard| session.record_write(*shard));
    let replies = group_replies(gateway, session, &mut client, executed);
    drop(client);
    deliver(gateway, session, &replies);
}

/// Converts stored replies, which are one per command, to one per unit. If they were not stored,
/// fails the executed units instead.
fn group_replies(
    gateway: &Gateway,
    session: &Session,
    client: &mut Standalone,
    executed: &wire::Executed,
) -> Vec<u8> {
    let (mut grouped, mut stored) = (Vec::new(), executed.replies.as_deref());
    let mut reply = Writer::new(&mut grouped, session.options.protocol.get());
    let mut commands_left = executed.command_count as usize;
    for unit in client.units.iter_mut().filter(|unit| unit.is_sent) {
        if commands_left == 0 {
            break;
        }
        let transaction = match &unit.kind {
            UnitKind::Transaction(transaction) => Some(transaction),
            _ => None,
        };
        let count = transaction.map_or(1, |transaction| transaction.command_count);
        commands_left = commands_left.saturating_sub(count);
        let rest = stored.and_then(|it| (0..count).try_fold(it, |it, _| Some(split_reply(it)?.1)));
        if let Some((stored, rest)) = stored.zip(rest) {
            if transaction.is_some() {
                reply.array(count);
            }
            reply.raw(&stored[..stored.len() - rest.len()]);
        } else {
            if transaction.is_some_and(|transaction| transaction.parts.is_some()) {
                // Its node commands, such as `SELECT`, have not run.
                session.transport.kill();
            }
            fail_unit(gateway, unit, &node_error::REPLY_LOST);
        }
        stored = rest;
    }
    grouped
}

/// Appends `replies`, which answer the first of the client's units that were sent, and removes those
/// units.
fn deliver(gateway: &Rc<Gateway>, session: &Rc<Session>, mut replies: &[u8]) {
    let Some(state) = session.standalone() else { return };
    let mut output = gateway.clients.take_output(session);
    let mut client = state.borrow_mut();
    client.leader_failures = 0;
    let is_next = |unit: &mut Unit| {
        unit.split.is_none() && (unit.is_sent || matches!(unit.kind, UnitKind::Reply(_)))
    };
    while !replies.is_empty()
        && let Some(unit) = client.units.pop_front_if(is_next)
    {
        let (reply, rest) = match &unit.kind {
            UnitKind::Reply(reply) if !unit.is_sent => (&reply[..], replies),
            // `DEBUG PROTOCOL` can add a push message to its reply.
            UnitKind::Node { .. } => (replies, &[][..]),
            _ => split_reply(replies).unwrap_or_default(),
        };
        replies = rest;
        if reply.is_empty() || output.try_reserve(reply.len()).is_err() {
            gateway.clients.evict_for_oversized_reply(session, output.len());
            break;
        }
        client.has_caching_override = false;
        let reply_start = output.len();
        match &unit.kind {
            UnitKind::Transaction(transaction)
                if let Some((queued, parts)) = &transaction.parts =>
            {
                // Node commands can change the client's state.
                drop(client);
                complete_transaction(gateway, session, (queued, parts), reply, &mut output);
                client = state.borrow_mut();
            }
            UnitKind::Watch(slot) if reply.starts_with(b"+") => {
                let epoch = client.shard.and_then(|shard| gateway.forwarder.epoch(shard));
                client.watch = client.watch.or(epoch.map(|epoch| Watch { epoch, slot: *slot }));
                output.extend_from_slice(reply);
            }
            _ => output.extend_from_slice(reply),
        }
        apply_reply_mode(session, &mut output, reply_start);
    }
    if !replies.is_empty() {
        store(&mut client, replies);
    }
    drop(client);
    let capacity = output.capacity();
    gateway.clients.restore_output(session, output);
    gateway.clients.count_output(session, capacity);
    gateway.clients.flusher.mark_dirty(session);
}

/// Keeps the replies that cannot be appended yet: that to a part of a split unit, or those to units
/// that were sent ahead of an earlier one.
#[cold]
fn store(client: &mut Standalone, mut replies: &[u8]) {
    for unit in client.units.iter_mut().filter(|unit| unit.is_sent) {
        let Some((reply, rest)) = split_reply(replies) else { return };
        match &mut unit.split {
            Some(split) => split.on_reply(reply),
            None => unit.answer(reply.to_vec()),
        }
        replies = rest;
    }
}

/// Appends the reply to `EXEC`, merging the leader's `reply` with those that the gateway produces.
fn complete_transaction(
    gateway: &Rc<Gateway>,
    session: &Rc<Session>,
    (queued, parts): (&Transaction, &[Part]),
    reply: &[u8],
    output: &mut Vec<u8>,
) {
    let header_end = reply.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    if !matches!(reply, [b'*', b'0'..=b'9', ..]) {
        // The transaction was aborted.
        return output.extend_from_slice(reply);
    }
    let mut elements = &reply[header_end..];
    Writer::new(output, session.options.protocol.get()).array(parts.len());
    session.in_exec.set(true);
    for ((_, request), part) in queued.requests().zip(parts) {
        let entry = gateway.registry.entry(request.command_index);
        let mut element = &[][..];
        if matches!(part, Part::Leader | Part::Publish) {
            (element, elements) = split_reply(elements).unwrap_or_default();
        }
        let mut writer = Writer::new(output, session.options.protocol.get());
        match part {
            Part::Publish if element.starts_with(b"+") => {
                let is_sharded = entry.command.spec.name == "spublish";
                let kind = if is_sharded { Kind::Shard } else { Kind::Channel };
                writer.count(gateway.pubsub.receiver_count(session, kind, &request.args[1]));
            }
            Part::Leader | Part::Publish => writer.raw(element),
            Part::Error(error) => writer.error(error.as_str()),
            Part::Gateway => gateway.run_at_delivery(session, entry, request.args, output),
        }
    }
    session.leave_exec();
}
