//! The work of one shard's leader for a search, and the command by which a coordinator asks for it.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quoris_engine::scripting::NO_REPLICAS;
use quoris_engine::spec::{Flags, Group, Spec, Traits, integer, string};
use quoris_engine::{Args, CommandError, Result, SlotSet, error, options};
use quoris_gateway::remote::RemoteCommand;
use quoris_gateway::{Followers, HeldMemory, Outcome};
use quoris_resp::Writer;
use quoris_search::{Checkpoint, Context, Error, Kind, Part, Progress, Request, Statistics, merge};
use quoris_shard::{IndexError, IndexRead, IndexState, IndexView};
use tokio::time::{Instant, timeout_at};

use super::{Call, Identity, failure};
use crate::declare::{NodeCommand, NodeCx, Scope};
use crate::server::Server;

pub(crate) const COMMANDS: &[NodeCommand] = &[SEARCH];

/// A coordinator repeats its request after an error with this code.
pub(super) const RETRY_CODE: &str = "TRYAGAIN";
pub(super) const UNAVAILABLE: CommandError = CommandError::fixed(
    "TRYAGAIN The search has no complete result: a shard has no leader, or its keys are moving",
);
pub(super) const OVERLOADED: CommandError =
    CommandError::fixed("TRYAGAIN Too many searches are waiting for a shard");
const OUT_OF_MEMORY: CommandError = CommandError::fixed(
    "OOM The index does not fit into the memory of a shard; it is built again once there is more",
);
const DOCUMENTS_UNKNOWN: CommandError = CommandError::fixed(
    "OOM The index does not fit into the memory of a shard; drop it without DD, and delete its keys",
);

/// The steps and kinds of requests, at the positions by which they are sent.
const STEPS: [Step; 6] =
    [Step::Statistics, Step::Execute, Step::Delete, Step::Group, Step::IdleTime, Step::Expire];
const KINDS: [Kind; 7] = [
    Kind::Search,
    Kind::Aggregate,
    Kind::TagValues,
    Kind::Info,
    Kind::Keys,
    Kind::Hybrid,
    Kind::Spellcheck,
];

/// `QUORIS.SEARCH step kind db index colocation timeout bytes slots statistics argument [argument …]`
const SEARCH: NodeCommand = NodeCommand::new(
    Scope::Connection,
    Spec::new("quoris.search", Group::Server, "0.1.0", "Computes a shard's part of a search.")
        .args(&[
            integer("step"),
            integer("kind"),
            integer("db"),
            integer("index"),
            integer("colocation"),
            integer("timeout"),
            integer("bytes"),
            string("slots"),
            string("statistics"),
            string("argument").multiple(),
        ])
        .flags(Flags::INTERNAL.or(Flags::NOSCRIPT))
        .traits(Traits::ANSWERS_PEERS),
    answer,
);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Returns encoded [`Statistics`].
    Statistics,
    /// Returns an encoded [`Part`].
    Execute,
    /// Deletes a batch of the indexed keys. Returns nothing if it was the last.
    Delete,
    /// Like `Execute`, but the part of an aggregation may have groups instead of rows.
    Group,
    /// Returns the [idle time](crate::index_uses::Uses::report) of a temporary index.
    IdleTime,
    /// Like `Delete`, but only for a temporary index that has not been used since it was found idle.
    Expire,
}

/// What a coordinator asks of all shards.
#[derive(Clone)]
pub(super) struct Task {
    pub(super) step: Step,
    pub(super) kind: Kind,
    pub(super) db: u16,
    pub(super) index: Identity,
    /// The version of the colocation rules, which decide the slot of a key.
    pub(super) colocation: u64,
    /// The limit on the execution, without the waits that precede it.
    pub(super) timeout: Duration,
    pub(super) result_bytes_max: usize,
    /// Those of all shards. Without them, a shard uses its own.
    pub(super) statistics: Option<Arc<Statistics>>,
    pub(super) request: Rc<HeldRequest>,
}

/// A parsed request, whose memory counts as that of clients.
pub(super) struct HeldRequest {
    pub(super) parsed: Arc<Request>,
    _memory: HeldMemory,
}

impl HeldRequest {
    pub(super) fn new(server: &Server, parsed: Request) -> Result<Rc<Self>> {
        let memory = server.gateway.clients.hold(parsed.memory_bytes())?;
        Ok(Rc::new(HeldRequest { parsed: Arc::new(parsed), _memory: memory }))
    }
}

impl Task {
    /// Returns the command that runs it on another node. `arguments` are those of `request`.
    pub(super) fn to_command(
        &self,
        server: &Server,
        slots: &str,
        arguments: &[&[u8]],
    ) -> RemoteCommand {
        let numbers = [
            STEPS.iter().take_while(|step| **step != self.step).count() as u64,
            KINDS.iter().take_while(|kind| **kind != self.kind).count() as u64,
            self.db.into(),
            self.index.revision,
            self.colocation,
            self.timeout.as_millis() as u64,
            self.result_bytes_max as u64,
        ];
        let numbers = numbers.map(|number| number.cast_signed().to_string());
        let statistics = self.statistics.as_ref().map(|it| it.encode()).unwrap_or_default();
        let texts = [SEARCH.command.spec.name].into_iter().chain(numbers.iter().map(|it| &**it));
        let head = texts.chain([slots]).map(str::as_bytes).chain([&statistics[..]]);
        let mut command = RemoteCommand::new(head.chain(arguments.iter().copied()), usize::MAX);
        command.run_time = server.gateway.config.borrow().standalone_timeout() + self.timeout;
        command
    }

    /// The inverse of [`Task::to_command`].
    fn parse(server: &Server, args: Args<'_>) -> Result<(Self, SlotSet)> {
        let number = |index| {
            options::bounded(args.get(index), .., error::NOT_INTEGER).map(i64::cast_unsigned)
        };
        let step = *STEPS.get(number(1)? as usize).ok_or(error::SYNTAX)?;
        let kind = *KINDS.get(number(2)? as usize).ok_or(error::SYNTAX)?;
        let (db, revision) = (number(3)? as u16, number(4)?);
        let mut slots = SlotSet::default();
        for range in String::from_utf8_lossy(args.get(8)).split(' ') {
            slots.add_range(range).ok_or(error::SYNTAX)?;
        }
        let statistics = (!args.get(9).is_empty()).then(|| Statistics::decode(args.get(9)));
        let topology = server.gateway.cluster.view.topology();
        // The coordinator may not know yet that the index was replaced, or that its alias has moved.
        let record = topology
            .indexes()
            .find(db, args.get(10))
            .filter(|it| it.revision() == revision)
            .ok_or(UNAVAILABLE)?;
        let definition = server.shard.index_definition(record);
        let arguments: Vec<_> = args.from(10).collect();
        let request = definition.and_then(|it| Request::parse(&it, kind, &arguments));
        let task = Task {
            step,
            kind,
            db,
            index: Identity::of(record),
            colocation: number(5)?,
            timeout: Duration::from_millis(number(6)?),
            result_bytes_max: (number(7)? as usize).min(server.shard.output_bytes_max() / 4),
            statistics: statistics.transpose().map_err(failure)?.map(Arc::new),
            request: HeldRequest::new(server, request.map_err(failure)?)?,
        };
        Ok((task, slots))
    }

    /// Runs it on this node, which must lead the shard that has `slots`.
    pub(super) async fn run(self, server: &Server, slots: SlotSet) -> Result<Vec<u8>> {
        let (gateway, Task { step, db, index, colocation, .. }) =
            (Rc::clone(&server.gateway), &self);
        let (step, colocation) = (*step, *colocation);
        let start_by = Instant::now() + gateway.config.borrow().standalone_timeout();
        // A search that has waited for others must not be canceled just after it has started.
        let deadline = start_by + gateway.cluster.peers.timing().quorum_timeout() + self.timeout;
        let read = IndexRead {
            db: *db,
            id: index.id,
            slots,
            has_all_keys: Box::new(move |slots| gateway.routing.has_all_keys(slots, colocation)),
            accepts_incomplete: self.kind == Kind::Info,
        };
        let run = async {
            let view = match server.service.read_index(&read).await {
                Err(IndexError::Incomplete(IndexState::OutOfMemory)) if step == Step::Delete => {
                    Err(DOCUMENTS_UNKNOWN)
                }
                view => view.map_err(index_failure),
            }?;
            let (definition, writes) = (Arc::clone(view.index.definition()), view.index.writes());
            let uses = &server.search.uses;
            if let Some(limit) = definition.idle_limit().filter(|_| self.kind != Kind::Info) {
                uses.observe(read.id, server.shard.group().term(), writes);
                match step {
                    Step::IdleTime => return Ok(uses.report(read.id, limit).to_be_bytes().into()),
                    Step::Expire if !uses.end_if_due(read.id) => return Ok(Vec::new()),
                    Step::Expire | Step::Delete => {}
                    _ if uses.admit_search(read.id) => {}
                    _ => return Err(failure(Error::no_such_index(definition.name()))),
                }
            }
            let job = Job {
                view,
                step,
                request: Arc::clone(&self.request.parsed),
                statistics: self.statistics.clone(),
                result_bytes_max: self.result_bytes_max,
            };
            let output =
                server.shard.search_workers().search(start_by, self.timeout, move |it| job.run(it));
            let output = output.await.ok_or(OVERLOADED)?.map_err(failure)?;
            if !matches!(step, Step::Delete | Step::Expire) {
                return Ok(output);
            }
            let listed = Part::decode(&output)
                .and_then(|part| merge(&self.request.parsed, &definition, vec![part]));
            let keys = listed.map_err(failure)?.keys().to_vec();
            match server.gateway.min_replicas.followers() {
                Followers::Enough => {}
                Followers::Awaited => return Err(UNAVAILABLE),
                Followers::TooFew => return Err(NO_REPLICAS),
            }
            let (count, writes) = (keys.len(), (step == Step::Expire).then_some(writes));
            if count > 0
                && !server.service.unlink_indexed_keys(&read, definition, keys, writes).await
            {
                return Err(UNAVAILABLE);
            }
            Ok(if count < Kind::KEYS_PER_PART { Vec::new() } else { vec![1] })
        };
        timeout_at(deadline, run).await.unwrap_or(Err(UNAVAILABLE))
    }
}

/// A [`Task`] with its index, which can run on any thread.
struct Job {
    view: IndexView,
    step: Step,
    request: Arc<Request>,
    statistics: Option<Arc<Statistics>>,
    result_bytes_max: usize,
}

impl Job {
    fn run(&self, checkpoint: Checkpoint<'_>) -> quoris_search::Result<Vec<u8>> {
        let IndexView { index, state, slots } = &self.view;
        if self.step == Step::Statistics {
            return Ok(index.term_statistics(&self.request, slots, checkpoint)?.encode());
        }
        let context = Context {
            slots,
            statistics: self.statistics.as_deref(),
            may_group: self.step == Step::Group,
            checkpoint,
            max_result_bytes: self.result_bytes_max,
        };
        let mut part = index.execute(&self.request, context)?;
        part.set_progress(match *state {
            IndexState::Ready => Progress::Complete,
            IndexState::Building { progress } => Progress::Building(progress),
            IndexState::OutOfMemory => Progress::OutOfMemory,
            IndexState::Disabled => return Err(Error::Disabled),
        });
        Ok(part.encode())
    }
}

fn answer(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let call = Call::new(0, args.from(0));
    cx.defer(async move |cx| {
        let (task, slots) = Task::parse(cx.server, call.args())?;
        let output = task.run(cx.server, slots).await?;
        cx.reply(|reply| reply.bulk(&output))
    })
}

fn index_failure(error: IndexError) -> CommandError {
    match error {
        IndexError::Incomplete(IndexState::Building { progress }) => CommandError::text(format!(
            "{RETRY_CODE} The index is being built: a shard has indexed {:.0}% of its keys",
            (progress * 100.0).floor()
        )),
        IndexError::Incomplete(IndexState::OutOfMemory) => OUT_OF_MEMORY,
        IndexError::Incomplete(IndexState::Disabled) => failure(Error::Disabled),
        _ => UNAVAILABLE,
    }
}
