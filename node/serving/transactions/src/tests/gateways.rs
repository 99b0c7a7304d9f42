//! The work of the gateways: their streams, their coordinators and their clients.

use super::*;

impl World {
    pub(super) fn lose_stream(&mut self, gateway: usize, shard: usize) {
        let Gateway { coordinator, links, .. } = &mut self.gateways[gateway];
        if links[shard].take().is_some_and(|it| it.is_confirmed) {
            coordinator.on_stream_lost(self.shards[shard].id, self.now);
        }
    }

    /// Opens a gateway's stream to a shard, or handles the messages on it.
    pub(super) fn receive(&mut self, index: usize, at: usize) {
        let (gateway, shard, now) = (&mut self.gateways[index], &mut self.shards[at], self.now);
        let (coordinator, session) = (&mut gateway.coordinator, gateway.session);
        let Some(link) = &mut gateway.links[at] else {
            self.last_epoch += 1;
            let (epoch, previous_epoch) = (self.last_epoch, gateway.confirmed_epochs[at]);
            let (outstanding, mut payload) =
                (coordinator.in_doubt(shard.id).map(request_id).collect(), Vec::new());
            SessionChange::Open { session, epoch, previous_epoch, outstanding }
                .encode(&mut payload);
            let (origin, leader) = (Origin { session, epoch }, shard.leader());
            leader.close_streams(|it| it.session == session, now);
            leader.streams.insert(origin, Stream::default());
            leader.proposals.push_back((payload, Proposal::Fence(origin)));
            gateway.links[at] = Some(Link { node: shard.leader, origin, is_confirmed: false });
            return;
        };
        let Some(stream) = shard.nodes[link.node].streams.get_mut(&link.origin) else {
            return self.lose_stream(index, at);
        };
        while self.rng.u8(..4) > 0
            && let Some(message) = stream.messages.pop_front()
        {
            match message {
                Message::Opened => {
                    (link.is_confirmed, gateway.confirmed_epochs[at]) = (true, link.origin.epoch);
                    coordinator.on_stream_opened(shard.id);
                }
                Message::Reply(id, reply) => coordinator.on_reply(shard.id, id, reply, now),
                Message::KeyChanged(key) => coordinator.on_key_changed(Some(key)),
            }
        }
    }

    /// Carries out the actions of a coordinator.
    pub(super) fn coordinate(&mut self, index: usize) {
        use coordinator::Output::{Compute, Finished, Send, TimedOut, Wake};
        if self.rng.bool()
            && let Some((id, job)) = self.gateways[index].jobs.pop_front()
        {
            let result = self.compute(&job);
            let routes = Routes { topology: &self.topology, connected: &[] };
            self.gateways[index].coordinator.on_computed(id, Ok(result), routes, self.now);
        }
        let cx = Context::from_waker(Waker::noop());
        while let Poll::Ready(output) =
            self.gateways[index].coordinator.poll(&cx, &LIMITS, self.now)
        {
            let gateway = &mut self.gateways[index];
            match output {
                Send(shard, id, step) => {
                    let at = self.shards.iter().position(|it| it.id == shard).unwrap();
                    if let Some(link) = gateway.links[at].filter(|it| it.is_confirmed)
                        && let Some(stream) =
                            self.shards[at].nodes[link.node].streams.get_mut(&link.origin)
                    {
                        stream.steps.push_back((id, step));
                    }
                }
                Compute(id, job) => gateway.jobs.push_back((id, job)),
                Wake(client) if gateway.blocked.remove(&client) => self.submit(index, client, true),
                Wake(_) | TimedOut(_) => {}
                Finished(request, outcome) => self.finish(index, &request.options, outcome),
            }
        }
        let Gateway { coordinator, submitted, .. } = &self.gateways[index];
        coordinator.check_invariants(&submitted.iter().copied().collect::<Vec<_>>());
    }

    pub(super) fn compute(&mut self, job: &CopyJob) -> CopyResult {
        let (engine, mut replies) = (&self.shards[0].nodes[0].state.engine, Vec::new());
        let stamp = Stamp { now_ms: job.time_ms, seed: 0, engine_version: VERSION };
        self.scratch.begin(engine.settings(), stamp, &job.keys, 1 << 20, None);
        for unit in &job.units {
            CommandList::for_each(&unit.commands, |PartCommand { db, protocol, args }| {
                let (command, mut reply) =
                    (engine.resolve(&args).unwrap(), Writer::new(&mut replies, protocol));
                self.scratch.run((db, None), command, args, &mut reply).unwrap();
            });
        }
        self.cases.insert(if job.units.len() > 1 { "merged copies" } else { "copied" });
        CopyResult { replies, changes: self.scratch.finish(&job.keys).0, allows_oom: false }
    }

    pub(super) fn start_operation(&mut self) {
        let gateway = self.rng.usize(..self.gateways.len());
        let (form, key_count) = match self.rng.u8(..24) {
            0 if self.queued_count() == 0 => return self.push(),
            1..=3 => (Form::Pipeline, 1),
            _ if self.gateways[gateway].submitted.len() >= 3 => return,
            4 | 5 if self.gateways[gateway].blocked.len() < 2 => (Form::Pop, 0),
            6 | 16 => (Form::MultiWithCopy, 2),
            7 | 8 => (Form::Pipeline, 3),
            9..=11 => (Form::Mget, self.rng.usize(2..=4)),
            12..=15 => (Form::Multi, self.rng.usize(2..=3)),
            _ => return,
        };
        self.start(gateway, form, key_count);
    }

    pub(super) fn start(&mut self, gateway: usize, form: Form, key_count: usize) {
        let (number, mut keys) = (self.operations.len(), (0..KEYS.len()).collect::<Vec<_>>());
        self.rng.shuffle(&mut keys);
        let keys =
            keys[..key_count].iter().map(|key| (*key, form != Form::Mget && self.rng.u8(..3) > 0));
        self.operations.push(Operation {
            form,
            keys: keys.collect(),
            started_at: self.now,
            done: None,
            has_failed: false,
        });
        let &[(key, writes)] = &self.operations[number].keys[..] else {
            return self.submit(gateway, number as ClientId, false);
        };
        // An ordinary request runs on the leader.
        let command = self.commands(number).remove(0);
        if let Some(reply) = self.run_ordinary(key % 3, KEYS[key], command, writes) {
            self.operations[number].done = Some((self.now, vec![version(&reply)]));
        }
    }

    pub(super) fn push(&mut self) {
        let at = self.rng.usize(..QUEUES.len());
        self.run_ordinary(at, QUEUES[at], format!("RPUSH {} element", QUEUES[at]), true);
    }

    /// Runs a command unless its key is locked. Returns the reply to a read.
    pub(super) fn run_ordinary(
        &mut self,
        at: usize,
        key: &str,
        command: String,
        writes: bool,
    ) -> Option<Vec<u8>> {
        let (node, owner) = (self.shards[at].leader(), Owner::Client(self.rng.u64(..3)));
        let lock = (Target::Key(key_lock(key.as_bytes())), Mode::exclusive_if(writes));
        let access = node.participant.request(owner, LockSet::from_iter([lock]), self.now);
        (access == Access::Granted).then_some(())?;
        node.participant.release(owner, self.now);
        if writes {
            node.state.writes_in_flight.push_back(key_lock(key.as_bytes()));
            node.proposals.push_back((encode(&[command]), Proposal::Write));
            return None;
        }
        Some(node.state.run_reads(&encode(&[command])))
    }

    pub(super) fn commands(&self, number: usize) -> Vec<String> {
        let Operation { form, keys, .. } = &self.operations[number];
        let names = keys.iter().map(|it| KEYS[it.0]);
        let access = |(name, (_, writes))| {
            if writes { format!("APPEND {name} {number:0DIGITS$}") } else { format!("GET {name}") }
        };
        let accesses = names.clone().zip(keys.iter().copied()).map(access);
        match form {
            Form::Pop => vec![format!("BLPOP {} 0", QUEUES.join(" "))],
            Form::Mget => vec![format!("MGET {}", names.collect::<Vec<_>>().join(" "))],
            Form::Pipeline => accesses.collect(),
            Form::Multi | Form::MultiWithCopy => {
                let copy = names.take(usize::from(*form == Form::MultiWithCopy));
                let copy = copy.map(|name| format!("COPY {name} {{a}}copy REPLACE"));
                ["MULTI".into()]
                    .into_iter()
                    .chain(accesses)
                    .chain(copy)
                    .chain(["EXEC".into()])
                    .collect()
            }
        }
    }

    /// Submits an operation, which fails if one of its shards has no stream.
    pub(super) fn submit(&mut self, index: usize, client: ClientId, has_blocked: bool) {
        let bytes = encode(&self.commands(client as usize));
        let (operation, gateway) =
            (&mut self.operations[client as usize], &mut self.gateways[index]);
        let is_divisible = operation.form == Form::Pipeline;
        let blocks_since = (operation.form == Form::Pop).then_some(operation.started_at);
        let options = Options {
            client,
            is_divisible,
            blocks_since,
            has_blocked,
            database_count: 1,
            ..Options::default()
        };
        let (mut request, mut start) = (Request::new(options, bytes.clone().into(), 1), 0);
        while let Some((command, _)) = split_reply(&bytes[start..]) {
            let end = if is_divisible { start + command.len() } else { bytes.len() };
            request.add_unit(std::mem::replace(&mut start, end)..end, 0, &self.topology).unwrap();
        }
        let (shards, mut links) = (request.find_shards(), self.shards.iter().zip(gateway.links));
        if links
            .all(|(it, link)| !shards.contains(&it.id) || link.is_some_and(|it| it.is_confirmed))
        {
            gateway.submitted.insert(client);
            gateway.coordinator.submit(request, shards, self.now);
        } else {
            operation.has_failed = true;
            gateway.coordinator.stop_waiting(client);
        }
    }

    pub(super) fn finish(&mut self, index: usize, options: &Options, outcome: Outcome) {
        let (operation, gateway) =
            (&mut self.operations[options.client as usize], &mut self.gateways[index]);
        assert!(gateway.submitted.remove(&options.client), "a request gets one outcome");
        match outcome {
            Outcome::Done { replies, .. } => {
                let mut replies = replies.expect("the replies are small");
                if operation.form == Form::Pipeline {
                    replies.splice(..0, *b"*3\r\n");
                }
                let versions: Vec<_> =
                    elements(&replies).take(operation.keys.len()).map(version).collect();
                assert_eq!(versions.len(), operation.keys.len());
                operation.done = Some((self.now, versions));
                self.cases.extend(options.has_blocked.then_some("popped after blocking"));
            }
            Outcome::Blocked(_) => _ = gateway.blocked.insert(options.client),
            Outcome::Unknown => {
                // The model has no disaster, so only a stream that stays lost leaves doubt.
                assert!(self.now - operation.started_at >= LIMITS.request_timeout, "{operation:?}");
                self.cases.insert("unknown outcome");
            }
            Outcome::Rejected(_, error) => panic!("{operation:?} was rejected: {error}"),
            _ => operation.has_failed = true,
        }
    }
}
