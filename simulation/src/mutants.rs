//! Mutation testing for the simulation: injects known bugs into a copy of the source, and verifies
//! that the simulation detects each.
//!
//! Each mutant removes something that safety or liveness depends on, and must cause a failing run
//! within [`SEEDS_MAX`] seeds. All mutants are compiled into one binary, and an environment variable
//! enables one of them (Untch, Offutt and Harrold, "Mutation Analysis Using Mutant Schemata", ISSTA
//! 1993). `make mutants` tests all of them; `make mutants MUTANTS=seal` tests those whose
//! description contains "seal".

use std::collections::BTreeSet;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs};

/// The number of seeds within which a mutant must be detected.
const SEEDS_MAX: u64 = 1000;

type AnyResult<T> = Result<T, Box<dyn Error>>;

/// A bug that is injected by replacing a snippet of source code.
struct Mutant {
    description: &'static str,
    /// The arguments of `simulate` that select the faults and workloads which expose the bug.
    arguments: &'static str,
    file: &'static str,
    /// The snippet to replace. It must occur exactly once in `file`.
    original: &'static str,
    /// `ORIGINAL` stands for the snippet, and `ENABLED` for whether this mutant is enabled.
    replacement: &'static str,
}

const MUTANTS: &[Mutant] = &[
    Mutant {
        description: "across shards, an ordinary request ignores locks",
        arguments: "--across-shards --profile outages --workload transactions",
        file: "node/gateway/src/dispatch/checks.rs",
        original: "self.check_locks(subject)?;",
        replacement: "if !ENABLED { ORIGINAL }",
    },
    Mutant {
        description: "across shards, a writer ignores shared locks",
        arguments: "--across-shards --profile outages --workload transactions",
        file: "node/transactions/src/locks.rs",
        original: "intersect(exclusive, their_shared)",
        replacement: "!ENABLED && ORIGINAL",
    },
    Mutant {
        description: "across shards, a reader ignores exclusive locks",
        arguments: "--across-shards --profile outages --workload bank",
        file: "node/transactions/src/locks.rs",
        original: "intersect(shared, their_exclusive)",
        replacement: "!ENABLED && ORIGINAL",
    },
    Mutant {
        description: "across shards, a grant precedes a write in flight",
        arguments: "--across-shards --profile outages --workload bank",
        file: "node/shard/src/service/transactions/replica.rs",
        original: "self.may_change_locked(locks)",
        replacement: "!ENABLED && ORIGINAL",
    },
    Mutant {
        description: "across shards, watched keys are not checked",
        arguments: "--across-shards --profile outages --workload bank",
        file: "node/shard/src/service/transactions/replica.rs",
        original: "watches() == KeyCheck::Failed",
        replacement: "!ENABLED && ORIGINAL",
    },
    Mutant {
        description: "across shards, a new leader does not lock prepared keys",
        arguments: "--across-shards --profile outages --workload bank",
        file: "node/transactions/src/participant.rs",
        original: "replica.lock_set(&part.keys)",
        replacement: "if ENABLED { LockSet::default() } else { ORIGINAL }",
    },
    Mutant {
        description: "across shards, a prepared part loses its locks with its stream",
        arguments: "--across-shards --profile outages --workload bank",
        file: "node/transactions/src/participant.rs",
        original: "!self.transactions.get(&id).is_some_and(Transaction::is_logged)",
        replacement: "ENABLED || ORIGINAL",
    },
    Mutant {
        description: "across shards, a read is validated without the lease",
        arguments: "--across-shards --profile outages --workload transactions",
        file: "node/transactions/src/participant.rs",
        original: "replica.has_lease()",
        replacement: "ENABLED || ORIGINAL",
    },
    Mutant {
        description: "across shards, a revoked grant validates",
        arguments: "--across-shards --profile outages --workload bank",
        file: "node/transactions/src/participant.rs",
        original: "self.validate(id, replica)?;",
        replacement: "if !ENABLED { ORIGINAL }",
    },
    Mutant {
        description: "across shards, the gateway aborts a decision in doubt",
        arguments: "--across-shards --profile outages --workload bank",
        file: "node/transactions/src/coordinator/attempt.rs",
        original: "self.lost_shards.push(shard);",
        replacement: "ORIGINAL if ENABLED && self.phase == Phase::Deciding { self.phase = Phase::Preparing; }",
    },
    Mutant {
        description: "across shards, a writer aborts without the home's answer",
        arguments: "--across-shards --profile outages --workload bank",
        file: "node/gateway/src/forwarding/participant.rs",
        original: "it.is_some_and(|it| it.unknown.contains(&id))",
        replacement: "ENABLED && !is_home || ORIGINAL",
    },
    Mutant {
        description: "across shards, the home forgets a decision before its writers commit",
        arguments: "--across-shards --profile outages --workload bank",
        file: "node/gateway/src/forwarding/participant.rs",
        original: "!answers.all(",
        replacement: "!(ENABLED && is_home) && ORIGINAL",
    },
    Mutant {
        description: "across shards, the home reports an abort while it has a grant",
        arguments: "--across-shards --profile outages --workload bank",
        file: "node/shard/src/service/transactions/mod.rs",
        original: "!participant.has_transaction(*id)",
        replacement: "ENABLED || ORIGINAL",
    },
    Mutant {
        description: "across shards, abandoned parts are not resolved",
        arguments: "--across-shards --profile outages --workload bank",
        file: "node/gateway/src/forwarding/participant.rs",
        original: "seen.contains(&it.id)",
        replacement: "!ENABLED && ORIGINAL",
    },
    Mutant {
        description: "across shards, a new stream drops the replies of parts",
        arguments: "--across-shards --profile outages --workload transactions",
        file: "node/transactions/src/coordinator/mod.rs",
        original: "it.is_in_doubt(shard)",
        replacement: "!ENABLED && ORIGINAL",
    },
    Mutant {
        description: "across shards, a seal does not wait for locks",
        arguments: "--across-shards --profile migrations --workload bank",
        file: "node/shard/src/service/effects.rs",
        original: "LockSet::from_iter([(Target::Shard, Mode::Exclusive)])",
        replacement: "if ENABLED { LockSet::default() } else { ORIGINAL }",
    },
    Mutant {
        description: "across shards, steps carry no causal time",
        arguments: "--across-shards --profile clocks --workload bank",
        file: "node/transactions/src/coordinator/attempt.rs",
        original: "self.causal_time_ms.max(reply.causal_time_ms)",
        replacement: "if ENABLED { 0 } else { ORIGINAL }",
    },
    Mutant {
        description: "across shards, a blocked client is not woken",
        arguments: "--across-shards --profile outages --workload queues",
        file: "node/transactions/src/participant.rs",
        original: "self.subscriptions.entry(*key).or_default().insert(origin);",
        replacement: "if !ENABLED { ORIGINAL }",
    },
    Mutant {
        description: "an upgrade is finalized before the data directories are prepared",
        arguments: "--profile upgrades",
        file: "node/cluster/src/finalize.rs",
        original: "self.poll_versions(nodes, version, |report| report.directory >= version).await?;",
        replacement: "if !ENABLED { ORIGINAL }",
    },
    Mutant {
        description: "an upgraded leader uses its version before it is finalized",
        arguments: "--profile upgrades",
        file: "node/shard/src/sequencer.rs",
        original: "self.cluster.versions.active()",
        replacement: "(if ENABLED { self.cluster.versions.supported() } else { ORIGINAL })",
    },
    Mutant {
        description: "without persistence, a restarted node votes before it has caught up",
        arguments: "--profile data-loss",
        file: "node/consensus/src/integrity/startup.rs",
        original: "&& log.membership_store().newest().log_id().is_some()",
        replacement: "ORIGINAL && !ENABLED",
    },
    Mutant {
        description: "without persistence, a shard resumes from the shortest log",
        arguments: "--profile no-persistence",
        file: "node/consensus/src/resume/decision.rs",
        original: "candidates.max()",
        replacement: "(if ENABLED { candidates.min() } else { ORIGINAL })",
    },
    Mutant {
        description: "without persistence, a vote on a full disk stops the group",
        arguments: "--profile no-persistence",
        file: "node/consensus/src/log/vote.rs",
        original: "self.has_watermark_fallback && is_out_of_space(&error)",
        replacement: "ORIGINAL && !ENABLED",
    },
    Mutant {
        description: "without persistence, a node with a full disk never campaigns",
        arguments: "--profile no-persistence",
        file: "node/cluster/src/fitness.rs",
        original: "!group.has_fault()",
        replacement: "!ENABLED && ORIGINAL",
    },
    Mutant {
        description: "without persistence, a node with a full disk keeps its old topology",
        arguments: "--profile no-persistence",
        file: "node/cluster/src/topology_poll.rs",
        original: "copy.index > cluster.proposer.local_index()",
        replacement: "!ENABLED && ORIGINAL",
    },
    Mutant {
        description: "without persistence, a node reloads after a full disk",
        arguments: "--profile no-persistence",
        file: "node/commands/src/background/storage_faults.rs",
        original: "shard.has_fault()",
        replacement: "ENABLED || ORIGINAL",
    },
    Mutant {
        description: "without persistence, a snapshot waits for an entry that cannot commit",
        arguments: "--profile no-persistence --workload scripts",
        file: "node/consensus/src/machine_adapter.rs",
        original: "request.isolation == Isolation::Appended",
        replacement: "ORIGINAL && !ENABLED",
    },
    Mutant {
        description: "without persistence, a resumed shard keeps its outdated slots",
        arguments: "--profile data-loss",
        file: "node/shard/src/migration/reconcile.rs",
        original: "if !payload.is_empty()",
        replacement: "ORIGINAL && !ENABLED",
    },
    Mutant {
        description: "without persistence, the successor of a resuming leader does not resume",
        arguments: "--profile data-loss",
        file: "node/consensus/src/resume/mod.rs",
        original: "if term >= self.term()",
        replacement: "ORIGINAL && !ENABLED",
    },
    Mutant {
        description: "a new pubsub stream does not replay unacknowledged messages",
        arguments: "--profile outages --workload pub-sub",
        file: "node/gateway/src/pubsub/peer.rs",
        original: "self.generation += 1;",
        replacement: "ORIGINAL while ENABLED && self.queue.pop().is_some() {}",
    },
    Mutant {
        description: "a pubsub message is answered before other gateways have delivered it",
        arguments: "--profile outages --workload pub-sub",
        file: "node/gateway/src/pubsub/mod.rs",
        original: "self.holds.hold(session, &peer.acks, number)",
        replacement: "if !ENABLED { ORIGINAL }",
    },
    Mutant {
        description: "a pubsub subscriber stays connected although a peer has filtered out its message",
        arguments: "--profile outages --workload pub-sub",
        file: "node/gateway/src/pubsub/relay.rs",
        original: "!batch.filtered.is_empty()",
        replacement: "ORIGINAL && !ENABLED",
    },
    Mutant {
        description: "a broken pubsub connection is never probed",
        arguments: "--profile outages --workload pub-sub",
        file: "node/bus/src/client/peers.rs",
        original: "link.probe(interval, timing.keepalive().timeout);",
        replacement: "if !ENABLED { ORIGINAL }",
    },
    Mutant {
        description: "a leader pops for a silent gateway",
        arguments: "--profile maintenance --workload exactly-once",
        file: "node/forwarding/src/leader/pop_lease.rs",
        original: "now >= at",
        replacement: "ORIGINAL && !ENABLED",
    },
    Mutant {
        description: "a gateway sends executed commands again",
        arguments: "--profile outages --workload exactly-once",
        file: "node/forwarding/src/gateway/client/receive.rs",
        original: "match records.get(&(self.id, request.number))",
        replacement: "ORIGINAL.filter(|_| !ENABLED)",
    },
    Mutant {
        description: "a gateway's requests are settled before its previous stream is fenced",
        arguments: "--profile outages --workload exactly-once",
        file: "node/gateway/src/forwarding/inbound.rs",
        original: "let fence =",
        replacement: "if ENABLED && service.sessions().epochs().any(|(id, _)| id == session) {
                self.stream.borrow_mut().confirm(open.epoch, service.sessions().executed(session), false);
                drop(service.change_sessions(&Stream::fence(&wire::Open { previous_epoch: 0, ..open })));
                return true;
            }
            ORIGINAL",
    },
    Mutant {
        description: "the reads between a gateway's writes are not recorded",
        arguments: "--profile outages --workload exactly-once",
        file: "node/shard/src/service/batch/mod.rs",
        original: "if self.items[index].kind == ItemKind::Read",
        replacement: "ORIGINAL && !ENABLED",
    },
    Mutant {
        description: "the replies to a gateway's scripts are not recorded",
        arguments: "--profile outages --workload exactly-once",
        file: "node/engine/src/apply/speculation.rs",
        original: "if request.needs_record",
        replacement: "ORIGINAL && !ENABLED",
    },
    Mutant {
        description: "a snapshot omits the sessions of gateways",
        arguments: "--profile outages --workload exactly-once",
        file: "node/engine/src/apply/snapshot/write.rs",
        original: "self.sessions.save(|value| auxiliary(&[sessions::SNAPSHOT_FIELD], value));",
        replacement: "if !ENABLED { ORIGINAL }",
    },
    Mutant {
        description: "a gateway keeps its subscribers after it has skipped log entries",
        arguments: "--profile outages --workload exactly-once",
        file: "node/gateway/src/frontend/mod.rs",
        original: "self.close_standalone_subscribers(|_| true);",
        replacement: "if !ENABLED { ORIGINAL }",
    },
    Mutant {
        description: "a gateway resends a request in doubt when another shard's stream opens",
        arguments: "--profile migrations --workload exactly-once",
        file: "node/forwarding/src/gateway/client/receive.rs",
        original: "it.shard == settlement.shard",
        replacement: "(ENABLED || ORIGINAL)",
    },
    Mutant {
        description: "a gateway in another shard misses the messages of a failed leader",
        arguments: "--profile migrations --workload exactly-once",
        file: "node/forwarding/src/leader/mod.rs",
        original: "missed.into_iter()",
        replacement: "ORIGINAL.filter(|_| !ENABLED)",
    },
    Mutant {
        description: "a colocation rule takes effect although a shard has matching keys",
        arguments: "--profile colocation",
        file: "node/shard/src/colocation.rs",
        original: "Some(scope) if slot_count < SLOT_COUNT",
        replacement: "ORIGINAL && !ENABLED",
    },
    Mutant {
        description: "the keys of a new colocation rule are not relocated",
        arguments: "--profile colocation",
        file: "node/engine/src/keyspace/colocation.rs",
        original: "let moves_keys =",
        replacement: "ORIGINAL !ENABLED &&",
    },
    Mutant {
        description: "the migration source hands over slots without sealing them",
        arguments: "--profile migrations",
        file: "node/shard/src/migration/source.rs",
        original: "let is_sealed = matches!(local_state, LocalSlotState::Sealed(_))",
        replacement: "ORIGINAL || ENABLED && active.is_ready_to_seal(MigrationLimits { tail_bytes: 1 << 32, ..Default::default() })",
    },
    Mutant {
        description: "the migration source misses a key that changed after it was sent",
        arguments: "--profile migrations",
        file: "node/engine/src/keyspace/dirty_keys.rs",
        original: "!self.slots.as_ref().is_some_and(|slots| slots.contains(key.slot))",
        replacement: "ORIGINAL || ENABLED",
    },
    Mutant {
        description: "the migration source drops slots before the migration is committed",
        arguments: "--profile migrations",
        file: "node/shard/src/migration/source.rs",
        original: "ctx.propose_step(Step::Move {",
        replacement: "if ENABLED {
                ctx.transition_slots(SlotChange::Drop, active.attempt, &job.slots().collect()).await;
            }
            ORIGINAL",
    },
    Mutant {
        description: "the migration source polls for acknowledgments in a busy loop",
        arguments: "--profile migrations",
        file: "node/shard/src/migration/source.rs",
        original: "progress.is_first_pass_done && !has_sent_chunk",
        replacement: "ORIGINAL && !ENABLED",
    },
    Mutant {
        description: "the migration target serves slots before the migration is committed",
        arguments: "--profile migrations",
        file: "node/shard/src/migration/target.rs",
        original: "TargetAction::Wait | TargetAction::Stage | TargetAction::Receive => {",
        replacement: "TargetAction::Receive if ENABLED => SlotChange::Serve, ORIGINAL",
    },
    Mutant {
        description: "the migration target keeps keys from an earlier attempt",
        arguments: "--profile migrations --workload deletions",
        file: "node/engine/src/keyspace/slots.rs",
        original: "matches!(change, SlotChange::Stage | SlotChange::Drop)",
        replacement: "(ORIGINAL && !(ENABLED && matches!(change, SlotChange::Stage)))",
    },
    Mutant {
        description: "a snapshot omits the slot states",
        arguments: "--profile migrations",
        file: "node/engine/src/apply/snapshot/write.rs",
        original: "if !slots.is_empty()",
        replacement: "ORIGINAL && !ENABLED",
    },
    Mutant {
        description: "a snapshot includes changes made after it began",
        arguments: "--profile outages",
        file: "node/engine/src/keyspace/saving.rs",
        original: "if entry.snapshot_mark() != mark {
            if self.limit.try_reserve(entry.unshared_bytes())",
        replacement: "if entry.snapshot_mark() != mark && !ENABLED {
            if self.limit.try_reserve(entry.unshared_bytes())",
    },
    Mutant {
        description: "a snapshot is published without fsync",
        arguments: "--profile storage",
        file: "node/storage/src/snapshots.rs",
        original: "file.sync_data().map_err(io_error(\"sync the snapshot\", from))?;",
        replacement: "if !ENABLED { ORIGINAL }",
    },
    Mutant {
        description: "the leader still counts a removed voter toward the quorum",
        arguments: "--profile membership",
        file: "node/consensus/src/group/membership.rs",
        original: "let Some(step) = next_step(&self.membership_view(leader_since), desired)",
        replacement: "let desired = &mut desired.clone();
            desired.voters.extend(self.membership_view(leader_since).voters.iter().filter(|_| ENABLED));
            ORIGINAL",
    },
    Mutant {
        description: "a leader sends entries across the gap that a purge has left",
        arguments: "--profile no-fsync",
        file: "node/consensus/src/log/mod.rs",
        original: "if first > requested {",
        replacement: "if ENABLED { return true; } ORIGINAL",
    },
    Mutant {
        description: "log entries are acknowledged before fsync",
        arguments: "--profile outages",
        file: "node/consensus/src/log/segments.rs",
        original: "        syncer.submit(ticket, ",
        replacement: "let syncer = if ENABLED { Syncer::inline_on_demand() } else { syncer }; ORIGINAL",
    },
    Mutant {
        description: "the directory entry of a new log segment is not synced",
        arguments: "--profile storage",
        file: "node/storage/src/log/segment.rs",
        original: "self.disk.sync_dir(parent(&self.path))?;",
        replacement: "if !ENABLED { ORIGINAL }",
    },
    Mutant {
        description: "a sync does not write the deferred records first",
        arguments: "--profile outages",
        file: "node/storage/src/sync.rs",
        original: "self.write_deferred()?;
        match",
        replacement: "if !ENABLED { self.write_deferred()?; }
        match",
    },
    Mutant {
        description: "a sync drops the deferred records that were appended after it began",
        arguments: "--profile no-fsync-kills",
        file: "node/storage/src/sync.rs",
        original: "match self.state.sync_dirty(self.end_offset)",
        replacement: "if ENABLED {
            let dirty = self.state.dirty().clone();
            dirty.iter().for_each(|(file, _)| drop(self.state.forget_file(file)));
        }
        ORIGINAL",
    },
    Mutant {
        description: "a vote is not persisted",
        arguments: "--profile elections",
        file: "node/consensus/src/log/vote.rs",
        original: "self.lease.on_save_vote(vote);",
        replacement: "ORIGINAL if ENABLED { return Ok(()); }",
    },
    Mutant {
        description: "a node that has lost its log votes before it has caught up",
        arguments: "--profile file-loss",
        file: "node/consensus/src/service/mod.rs",
        original: "if member.election_gate.is_recovering()",
        replacement: "ORIGINAL && !ENABLED",
    },
    Mutant {
        description: "a leader serves reads after its lease has expired",
        arguments: "--profile outages",
        file: "node/consensus/src/lease.rs",
        original: "deadline == FOREVER ||",
        replacement: "ORIGINAL ENABLED && deadline != NONE ||",
    },
    Mutant {
        description: "a leader runs a script after its lease has expired",
        arguments: "--profile outages --workload leases",
        file: "node/shard/src/speculation.rs",
        original: "group.can_read(Instant::now())",
        replacement: "ORIGINAL || ENABLED",
    },
    Mutant {
        description: "a leader runs a read-only transaction after its lease has expired",
        arguments: "--profile outages",
        file: "node/gateway/src/dispatch/route.rs",
        original: "watches || !writes",
        replacement: "ORIGINAL && !ENABLED",
    },
    Mutant {
        description: "a leader computes its lease from its own timeout",
        arguments: "--profile clocks",
        file: "node/bus/src/timing.rs",
        original: "granted.min(self.election_max) * 9 / 10",
        replacement: "if ENABLED { self.election_max * 9 / 10 } else { ORIGINAL }",
    },
    Mutant {
        description: "a follower that restarts with a shorter timeout forgets the lease that it granted",
        arguments: "--profile clocks",
        file: "node/consensus/src/log/vote.rs",
        original: "return Ok(Duration::from_millis(millis));",
        replacement: "if ENABLED { return Ok(timeout); } ORIGINAL",
    },
    Mutant {
        description: "reads hide expired keys by the local clock",
        arguments: "--profile clocks",
        file: "node/gateway/src/gateway/mod.rs",
        original: "fn expires_by_local_clock(&self) -> bool {",
        replacement: "ORIGINAL ENABLED ||",
    },
    Mutant {
        description: "followers use a different random seed than the leader",
        arguments: "--profile outages",
        file: "node/shard/src/shard/machine.rs",
        original: "let mut result = Ok(0);",
        replacement: "ORIGINAL let stamp = quoris_engine::Stamp { seed: stamp.seed ^ u64::from(ENABLED), ..stamp };",
    },
    Mutant {
        description: "followers apply entries with a later timestamp than the leader",
        arguments: "--profile outages",
        file: "node/shard/src/shard/machine.rs",
        original: "let mut result = Ok(0);",
        replacement: "ORIGINAL let stamp = quoris_engine::Stamp { now_ms: stamp.now_ms + u64::from(ENABLED), ..stamp };",
    },
    Mutant {
        description: "a diverged replica is not rebuilt",
        arguments: "--profile divergence",
        file: "node/shard/src/verify.rs",
        original: "if comparison.diverged.contains(&self.cluster.view.raft_id())",
        replacement: "ORIGINAL && !ENABLED",
    },
    Mutant {
        description: "a write with an unknown outcome is reported as not executed",
        arguments: "--profile outages",
        file: "node/shard/src/service/failure.rs",
        original: "Outcome::Unknown if !matches!(kind, ItemKind::Read | ItemKind::Node) =>",
        replacement: "Outcome::Unknown if ENABLED => Rejection::NotAppended { redirect: None }, ORIGINAL",
    },
    Mutant {
        description: "EXEC ignores changes to watched keys",
        arguments: "--profile outages",
        file: "node/shard/src/service/watch.rs",
        original: "Some(Watcher::Invalidated) => return KeyCheck::Failed,",
        replacement: "Some(Watcher::Invalidated) if ENABLED => return KeyCheck::Passed { has_ttl: false }, ORIGINAL",
    },
    Mutant {
        description: "a follower serves reads before it has applied the entries that it missed",
        arguments: "--profile outages",
        file: "node/consensus/src/catch_up.rs",
        original: "applied_index_at_least(Some(index)",
        replacement: "applied_index_at_least(Some(if ENABLED { 0 } else { index })",
    },
    Mutant {
        description: "a shared connection keeps calling a node that has restarted",
        arguments: "--profile outages --workload scripts",
        file: "node/bus/src/multiplexer/server.rs",
        original: "!endpoint.calls.is_closed()",
        replacement: "ORIGINAL || ENABLED",
    },
    Mutant {
        description: "a leader with an invalid state runs migrations",
        arguments: "--profile migrations",
        file: "node/shard/src/migration/mod.rs",
        original: "self.engine.has_valid_state()",
        replacement: "(ORIGINAL || ENABLED)",
    },
    Mutant {
        description: "a follower serves reads without READONLY",
        arguments: "--profile outages",
        file: "node/gateway/src/dispatch/route.rs",
        original: "self.session.options.readonly.get() && has_full_data",
        replacement: "(ENABLED || self.session.options.readonly.get()) && has_full_data",
    },
    Mutant {
        description: "a volatile eviction policy evicts keys without a TTL",
        arguments: "--profile memory",
        file: "node/commands/src/shard_host.rs",
        original: "let samples_per_victim =",
        replacement: "let volatile_only = volatile_only && !ENABLED; ORIGINAL",
    },
    Mutant {
        description: "a script ignores the ACL rules of its caller",
        arguments: "--profile outages",
        file: "node/gateway/src/acl/checks.rs",
        original: "!user.script_permissions.is_unrestricted()",
        replacement: "ORIGINAL && !ENABLED",
    },
    Mutant {
        description: "speculation: a leader keeps the writes of a script that did not commit",
        arguments: "--profile outages --workload scripts",
        file: "node/shard/src/speculation.rs",
        original: "self.reload(reason);",
        replacement: "if ENABLED { entry.commit(&mut self.engine.unchecked().borrow_mut()); return self.end_speculation(); } ORIGINAL",
    },
    Mutant {
        description: "speculation: a leader keeps the writes of a script that it has undone",
        arguments: "--profile outages --workload scripts",
        file: "node/engine/src/apply/speculation.rs",
        original: "engine.keyspace.undo();",
        replacement: "if ENABLED { engine.keyspace.discard_undo(); } ORIGINAL",
    },
    Mutant {
        description: "speculation: a script runs in two parts of its batch",
        arguments: "--profile outages --workload scripts",
        file: "node/shard/src/service/effects.rs",
        original: "batch.split_off(execution.items.len())",
        replacement: "if ENABLED && (2..batch.items.len()).contains(&execution.items.len()) { batch.split_off(execution.items.len() - 1) } else { ORIGINAL }",
    },
    Mutant {
        description: "speculation: a read sees an uncommitted write",
        arguments: "--profile outages --workload commands",
        file: "node/engine/src/apply/speculation.rs",
        original: "self.written.may_contain(prepare_key(engine, args, index).hash)",
        replacement: "ORIGINAL && !ENABLED",
    },
    Mutant {
        description: "speculation: a snapshot begins with uncommitted writes",
        arguments: "--profile outages --workload scripts",
        file: "node/shard/src/engine_cell/mod.rs",
        original: "if self.is_committed() {\n            return Poll::Ready(());",
        replacement: "if ENABLED && self.proposed.borrow().is_some() { self.phase.set(Phase::Committed); } ORIGINAL",
    },
    Mutant {
        description: "speculation: a script's message is delivered before it commits",
        arguments: "--profile outages --workload pub-sub",
        file: "node/gateway/src/gateway/scripts/hooks.rs",
        original: "let kind = if sharded { Kind::Shard } else { Kind::Channel };",
        replacement: r#"ORIGINAL
            if ENABLED && let Some(script) = &*self.script.borrow() {
                script.gateway.pubsub.publish_logged(kind, (channel, b"rolled-back 0"), Some(quoris_types::LogIndex(0)));
            }"#,
    },
    Mutant {
        description: "a stale node acknowledges an ACL change that only seems to change nothing",
        arguments: "--profile outages --workload acl",
        file: "node/commands/src/handlers/acl/commit.rs",
        original: "let mut has_caught_up = false;",
        replacement: "let mut has_caught_up = ENABLED;",
    },
    Mutant {
        description: "a node ignores the cluster's settings that it had stored before a restart",
        arguments: "--profile outages --workload settings",
        file: "node/commands/src/lifecycle.rs",
        original: "cluster_settings::adopt(&mut config, &shard)",
        replacement: "{ let mut all = ORIGINAL; \
            if ENABLED { all.drain(..).flat_map(|it| it.1).for_each(|it| config.undo(it)); } all }",
    },
    Mutant {
        description: "the log is purged before it is archived",
        arguments: "--profile outages",
        file: "node/consensus/src/group/compaction.rs",
        original: "if archived >= Some(upto)",
        replacement: "ORIGINAL || ENABLED",
    },
    Mutant {
        description: "a lagging follower serves a backup without catching up",
        arguments: "--profile outages",
        file: "node/commands/src/handlers/cluster/backup.rs",
        original: "position.index.0 + 1) < offset",
        replacement: "ORIGINAL && !ENABLED",
    },
    Mutant {
        description: "disaster recovery does not tell a returning node that it is lost",
        arguments: "--profile disasters",
        file: "node/cluster/src/membership/fence.rs",
        original: "self.is_lost(node).then(",
        replacement: "(self.is_lost(node) && !ENABLED).then(",
    },
    Mutant {
        description: "disaster recovery does not reconcile the slots of the shards",
        arguments: "--profile disasters",
        file: "cluster-cli/recovery/src/lib.rs",
        original: "for (shard, slots) in changes {",
        replacement: "for (shard, slots) in changes.iter().filter(|_| !ENABLED) {",
    },
];

fn main() -> AnyResult<ExitCode> {
    let filter = env::args().nth(1).unwrap_or_default();
    let binary = build(&write_mutated_copy()?)?;
    let selected = MUTANTS.iter().enumerate().filter(|(_, it)| it.description.contains(&filter));
    let (mut count, mut survivors) = (0, 0);
    for (number, mutant) in selected {
        let violation = find_violation(&binary, number, mutant)?;
        count += 1;
        survivors += usize::from(violation.is_none());
        let violation = violation.unwrap_or_else(|| format!("SURVIVED {SEEDS_MAX} seeds"));
        println!("{}\n    {violation:.200}", mutant.description);
    }
    println!("{survivors} of {count} mutants survived");
    Ok(if survivors == 0 && count > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the repository root.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Returns the name of the environment variable that enables a mutant.
fn variable(number: usize) -> String {
    format!("QUORIS_MUTANT_{number}")
}

/// Injects all mutants of `file` into its source code.
fn mutate(file: &str, mut code: String) -> String {
    for (number, mutant) in MUTANTS.iter().enumerate().filter(|(_, mutant)| mutant.file == file) {
        // Some crates are `no_std`.
        let is_enabled =
            format!("({{ extern crate std; std::env::var_os({:?}).is_some() }})", variable(number));
        let replacement =
            mutant.replacement.replace("ORIGINAL", mutant.original).replace("ENABLED", &is_enabled);
        code = code.replacen(mutant.original, &replacement, 1);
    }
    if file == "Cargo.toml" {
        // The copy shares the target directory, so that dependencies are built only once. With its
        // own version, its crates do not overwrite the real ones.
        let version = concat!("\nversion = \"", env!("CARGO_PKG_VERSION"));
        code = code.replacen(version, &format!("{version}-mutants"), 1);
    }
    code
}

/// Updates the mutated copy of the source tree and returns its path. Unchanged files are not
/// rewritten, so that Cargo does not rebuild them.
fn write_mutated_copy() -> AnyResult<PathBuf> {
    let (root, copy) = (root(), root().join("target/mutants"));
    let git_args = ["ls-files", "--cached", "--others", "--exclude-standard"];
    let listing = Command::new("git").args(git_args).current_dir(&root).output()?;
    let listing = String::from_utf8(listing.stdout)?;
    let files = listing.lines().filter(|file| root.join(file).exists());
    fs::create_dir_all(&copy)?;
    remove_files_except(&copy, &files.map(|file| copy.join(file)).collect())?;
    for file in listing.lines() {
        let (Ok(bytes), to) = (fs::read(root.join(file)), copy.join(file)) else { continue };
        let bytes = match String::from_utf8(bytes) {
            Ok(code) => mutate(file, code).into_bytes(),
            Err(binary) => binary.into_bytes(),
        };
        if !fs::read(&to).is_ok_and(|existing| existing == bytes) {
            fs::create_dir_all(to.parent().expect("a file has a parent directory"))?;
            fs::write(to, bytes)?;
        }
    }
    Ok(copy)
}

/// Removes the other files below `dir`. A module that has moved would otherwise be found twice.
fn remove_files_except(dir: &Path, kept: &BTreeSet<PathBuf>) -> AnyResult<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            remove_files_except(&path, kept)?;
        } else if !kept.contains(&path) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Builds `simulate` in `copy` and returns the path of the binary.
fn build(copy: &Path) -> AnyResult<PathBuf> {
    let target = root().join("target");
    let output = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["build", "--offline", "--profile", "sim", "-p", "quoris-simulation"])
        .args(["--bin", "simulate", "--target-dir"])
        .arg(&target)
        // The copy is nested in the repository, so Cargo would otherwise merge the flags of two
        // config files.
        .env("RUSTFLAGS", "--cfg tokio_unstable")
        .current_dir(copy)
        .output()?;
    if !output.status.success() {
        eprintln!("{}", String::from_utf8_lossy(&output.stderr));
        return Err("failed to build the mutants".into());
    }
    let binary = copy.join("simulate");
    fs::copy(target.join("sim/simulate"), &binary)?;
    Ok(binary)
}

/// Returns the first violation with the mutant enabled, or `None` if the mutant survived.
///
/// # Errors
/// Fails if the violation also occurs without the mutant.
fn find_violation(binary: &Path, number: usize, mutant: &Mutant) -> AnyResult<Option<String>> {
    let simulate = || {
        let mut command = Command::new(binary);
        command.args(mutant.arguments.split(' ')).args(["--no-shrink", "--failures", "1"]);
        command
    };
    let output =
        simulate().arg(format!("--seeds={SEEDS_MAX}")).env(variable(number), "").output()?;
    if output.status.success() {
        return Ok(None);
    }
    let stdout = String::from_utf8(output.stdout)?;
    let violation = stdout.lines().take(2).collect::<Vec<_>>().join(" ");
    let seed = violation.strip_prefix("seed ").and_then(|rest| rest.split(':').next());
    let seed = seed.ok_or_else(|| format!("unexpected output: {stdout}"))?;
    if !simulate().args(["--in-process", "--from", seed]).output()?.status.success() {
        return Err(format!("{} --from {seed} fails without a mutant", mutant.arguments).into());
    }
    Ok(Some(violation))
}

#[cfg(test)]
#[test]
fn every_mutant_matches_its_source_once() {
    for mutant in MUTANTS {
        let code =
            fs::read_to_string(root().join(mutant.file)).expect("failed to read the mutated file");
        assert_eq!(code.matches(mutant.original).count(), 1, "{}", mutant.description);
    }
}
