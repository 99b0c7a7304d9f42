//! The work of the shards: their logs, their participants and their elections.

use super::*;

impl World {
    /// The other replica takes over with some of the leader's proposals.
    pub(super) fn elect(&mut self, at: usize) {
        let shard = &mut self.shards[at];
        let mut proposals = std::mem::take(&mut shard.leader().proposals);
        proposals.truncate(self.rng.usize(..=proposals.len()));
        shard.leader().state.is_leader = false;
        shard.leader = 1 - shard.leader;
        shard.resolutions.clear();
        proposals.into_iter().for_each(|(payload, _)| self.commit(at, payload));
        self.commit(at, Vec::new());
        let Node { state, participant, streams, proposals, .. } = self.shards[at].leader();
        state.is_leader = true;
        (*streams, *proposals, state.writes_in_flight) = Default::default();
        participant.reset(state.engine.transactions().prepared().iter(), state, self.now);
        self.cases.extend(participant.has_locks().then_some("inherited part"));
    }

    /// Commits an entry, and applies the log on the leader. The clocks of the shards differ.
    pub(super) fn commit(&mut self, at: usize, payload: Vec<u8>) {
        let Shard { log, nodes, leader, .. } = &mut self.shards[at];
        let Node { state, participant, .. } = &mut nodes[*leader];
        let now_ms = (self.now - self.start).as_millis() as u64 + 5000 * at as u64;
        log.push((Stamp { now_ms, seed: 0, engine_version: VERSION }, payload));
        for (stamp, payload) in &log[std::mem::replace(&mut state.applied_count, log.len())..] {
            let mut entry = state
                .engine
                .begin_entry(*stamp, Interests { touched: true, ..Interests::default() });
            assert_eq!(entry.run_payload(payload), Ok(0));
            for effect in entry.finish().list {
                match effect {
                    Effect::Touched { key, .. } => participant.on_key_changed(Some(key_lock(&key))),
                    Effect::PartExecuted { id, .. } => {
                        let time_ms = state.engine.causal_time_ms();
                        let decided_at_ms = *self.decided_at_ms.entry(id).or_insert(time_ms);
                        assert!(time_ms >= decided_at_ms, "a part precedes its decision");
                    }
                    _ => {}
                }
            }
        }
    }

    /// Does the work of one replica.
    pub(super) fn participate(&mut self, at: usize, index: usize) {
        let now = self.now;
        if index == self.shards[at].leader {
            while self.rng.u8(..3) > 0
                && let Some((payload, proposal)) = self.shards[at].leader().proposals.pop_front()
            {
                // Raft can refuse an entry, or lose track of one that commits.
                let is_lost = matches!(proposal, Proposal::Steps(_)) && self.rng.u8(..30) == 0;
                if !is_lost || self.rng.bool() {
                    self.commit(at, payload);
                }
                let node = self.shards[at].leader();
                match proposal {
                    Proposal::Steps(entry) if is_lost => {
                        self.cases.insert("lost entry");
                        node.participant.on_lost(entry);
                    }
                    Proposal::Fence(origin) => node.send(origin, Message::Opened),
                    Proposal::Write => _ = node.state.writes_in_flight.pop_front(),
                    Proposal::Steps(entry) => node.participant.on_applied(entry, &node.state, now),
                }
            }
            self.resolve(at);
        } else if self.rng.u8(..40) == 0 {
            self.shards[at].nodes[index].close_streams(|_| true, now);
        }
        let node = &mut self.shards[at].nodes[index];
        for (origin, stream) in &mut node.streams {
            while self.rng.u8(..4) > 0
                && let Some((id, step)) = stream.steps.pop_front()
            {
                node.participant.on_step((*origin, id), step, None, &node.state, now);
            }
        }
        if self.rng.u8(..10) == 0 {
            node.participant.tick(now, LOCK_TIMEOUT);
        }
        while let Some(output) = node.participant.poll(&node.state, now) {
            match output {
                Output::Reply(origin, id, reply) => {
                    match reply.status() {
                        Status::Conflict => _ = self.cases.insert("conflict"),
                        Status::Expired => _ = self.cases.insert("expired"),
                        Status::Revoked => _ = self.cases.insert("revoked"),
                        Status::Aborted => _ = self.cases.insert("aborted"),
                        Status::Unlocked | Status::Prepared | Status::Executed => {
                            assert!(!node.state.expired.borrow().contains(&id), "{id} has expired");
                            assert!(node.state.is_leader, "a deposed leader has validated {id}");
                        }
                        _ => {}
                    }
                    let causal_time_ms = node.state.engine.causal_time_ms();
                    node.send(origin, Message::Reply(id, StepReply { causal_time_ms, ..reply }));
                }
                Output::KeyChanged(origin, key) => node.send(origin, Message::KeyChanged(key)),
                // The client has left, so a tick must release its locks.
                Output::Resume(_) => {}
            }
        }
        if node.state.is_leader {
            node.participant
                .check_invariants(node.state.engine.transactions().prepared(), &node.state);
        }
        if node.participant.has_entry() && node.proposals.len() < 3 {
            let (entry, mut payload) = (node.participant.take_entry(), Vec::new());
            if !entry.records.is_empty() {
                Record::Time(entry.causal_time_ms).encode(&mut payload);
                payload.extend_from_slice(&entry.records);
            }
            node.proposals.push_back((payload, Proposal::Steps(entry)));
        }
    }

    /// Asks other shards about the parts and decisions. That must be safe before they are overdue.
    pub(super) fn resolve(&mut self, at: usize) {
        while self.rng.u8(..3) == 0
            && let Some((id, record, time_ms)) = self.shards[at].resolutions.pop_front()
        {
            self.shards[at].leader().participant.resolve(id, record, time_ms);
        }
        if self.rng.u8(..25) > 0 {
            return;
        }
        let leaders = || self.shards.iter().map(|it| (it.id, &it.nodes[it.leader]));
        let table = leaders().nth(at).unwrap().1.state.engine.transactions();
        let parts = table.prepared().iter().map(|(id, it)| (*id, &it.peers, Record::Abort(*id)));
        let decisions =
            table.decisions().iter().map(|(&id, it)| (id, it, Record::Forget { id, session: 0 }));
        let mut resolutions = Vec::new();
        for (id, peers, if_unknown) in parts.chain(decisions) {
            let peers =
                || leaders().filter(|it| decode_shards(peers).any(|id| id == it.0)).map(|it| it.1);
            let time_ms = peers().map(|it| it.state.engine.causal_time_ms()).max().unwrap();
            if peers().any(|it| it.state.engine.transactions().decisions().contains_key(&id)) {
                self.cases.insert("resolved by commit");
                resolutions.push((id, Record::Commit(id), time_ms));
            } else if peers().all(|it| !it.participant.has_transaction(id)) {
                self.cases.extend((if_unknown == Record::Abort(id)).then_some("resolved by abort"));
                resolutions.push((id, if_unknown, time_ms));
            }
        }
        self.shards[at].resolutions.extend(resolutions);
    }
}
