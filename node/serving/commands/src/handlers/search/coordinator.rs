//! Collects the parts of a search from the leaders of all shards.
//!
//! An attempt divides the slots according to one version of the topology, so each key is counted
//! once. A leader answers only for exactly those slots and that definition, or not at all. The whole
//! attempt is then repeated, until `standalone-timeout`.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::try_join_all;
use quoris_engine::spec::KeyAccess;
use quoris_engine::version::UPGRADE_PENDING;
use quoris_engine::{CommandError, Result};
use quoris_resp::Reply;
use quoris_search::{Definition, Kind, Request, Statistics};
use quoris_topology::ShardId;
use quoris_types::version::{EXTENDED_SEARCH, PARTIAL_GROUPS};
use tokio::time::{Instant, sleep};

use super::parts::{HeldRequest, RETRY_CODE, Step, Task, UNAVAILABLE};
use super::{Call, Identity, catch_up, failure};
use crate::declare::NodeCx;
use crate::search_state::Assignment;
use crate::server::Server;

/// The longest pause between two attempts, and the interval at which a pending call checks whether
/// its node still leads.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(40);
/// The timeout of a request that has none.
const UNLIMITED: Duration = Duration::from_hours(24);
/// A result exists in about this many copies on its way to the client.
const RESULT_COPIES: usize = 4;

pub(super) const REPLACED: CommandError =
    CommandError::fixed("The index was altered or replaced while its documents were being deleted");

/// The results of all shards for a request.
pub(super) struct Collected {
    pub(super) task: Task,
    pub(super) definition: Arc<Definition>,
    pub(super) outputs: Vec<Vec<u8>>,
    /// How long each shard took to answer.
    pub(super) times: Vec<(ShardId, Duration)>,
}

/// Deletes the documents of the index that argument 1 names now. Returns the ID of its record.
pub(super) async fn delete_documents(cx: &NodeCx<'_>, call: &Call) -> Result<u64> {
    catch_up(cx).await?;
    let (id, definition) = call.resolve(cx, call.args().get(1), KeyAccess::REMOVE).await?;
    delete_all(cx.server, (call.db, definition.name(), id), Step::Delete).await.map(|()| id)
}

/// Repeats a step that deletes documents until it finds no more.
pub(super) async fn delete_all(server: &Server, index: (u16, &[u8], u64), step: Step) -> Result {
    let has_more = |batch: Collected| batch.outputs.iter().any(|output| !output.is_empty());
    while has_more(run_step(server, index, step).await?) {}
    Ok(())
}

/// Runs a step that has no query on all shards. Neither an alias that moves nor a new index of the
/// same name may redirect it, so it also takes the ID of the index.
pub(super) async fn run_step(
    server: &Server,
    (db, name, id): (u16, &[u8], u64),
    step: Step,
) -> Result<Collected> {
    with_retries(server, async || {
        let topology = server.gateway.cluster.view.topology();
        let record = topology.indexes().find(db, name).filter(|it| it.id == id).ok_or(REPLACED)?;
        let definition = server.shard.index_definition(record).map_err(failure)?;
        let request = Request::parse(&definition, Kind::Keys, &[name]).map_err(failure)?;
        let index = (Identity::of(record), definition, request);
        attempt(server, db, index, (step, Kind::Keys), &[name]).await
    })
    .await
}

/// Adds `DIALECT` to the arguments of a query. The client's own follows, and replaces it.
pub(super) fn with_default_dialect<'a>(
    kind: Kind,
    mut arguments: Vec<&'a [u8]>,
    dialect: &'a str,
) -> Vec<&'a [u8]> {
    if matches!(kind, Kind::Search | Kind::Aggregate | Kind::Spellcheck) {
        arguments.splice(2..2, ["DIALECT", dialect].map(str::as_bytes));
    }
    arguments
}

/// Runs a request on all shards. `arguments` start with the name of the index.
pub(super) async fn collect(
    cx: &NodeCx<'_>,
    call: &Call,
    kind: Kind,
    arguments: Vec<&[u8]>,
) -> Result<Collected> {
    if kind == Kind::Hybrid
        && cx.gateway.cluster.view.topology().cluster_version() < EXTENDED_SEARCH
    {
        return Err(UPGRADE_PENDING);
    }
    let dialect = cx.gateway.config.borrow().search_default_dialect().to_string();
    let arguments = with_default_dialect(kind, arguments, &dialect);
    with_retries(cx.server, async || {
        let parse =
            |definition: &Definition| Request::parse(definition, kind, &arguments).map_err(failure);
        let index = call.resolve_with(cx, arguments[0], KeyAccess::READ, parse).await?;
        let may_group = kind == Kind::Aggregate
            && cx.gateway.cluster.view.topology().cluster_version() >= PARTIAL_GROUPS;
        let step = if may_group { Step::Group } else { Step::Execute };
        attempt(cx.server, call.db, index, (step, kind), &arguments).await
    })
    .await
}

async fn with_retries(
    server: &Server,
    attempt: impl AsyncFn() -> Result<Collected>,
) -> Result<Collected> {
    let deadline = Instant::now() + server.gateway.config.borrow().standalone_timeout();
    let mut backoff = None;
    loop {
        match attempt().await {
            Err(error) if error.code() == RETRY_CODE && Instant::now() < deadline => {
                let backoff =
                    backoff.get_or_insert_with(|| server.gateway.cluster.peers.retry_backoff());
                sleep(backoff.next_delay().min(RETRY_DELAY_MAX)).await;
            }
            result => return result,
        }
    }
}

async fn attempt(
    server: &Server,
    db: u16,
    (index, definition, request): (Identity, Arc<Definition>, Request),
    (step, kind): (Step, Kind),
    arguments: &[&[u8]],
) -> Result<Collected> {
    let topology = server.gateway.cluster.view.topology();
    let assignments = server.search.assignments(&topology);
    // A rule for a prefix of the index, or for its database, puts all those keys into one slot.
    let slots =
        definition.prefixes().iter().map(|prefix| topology.colocation().colocated_slot(db, prefix));
    let slots: Option<Vec<_>> = slots.collect();
    let may_have_documents = |shard: &&Assignment| {
        slots.as_ref().is_none_or(|slots| slots.iter().any(|slot| shard.slots.contains(*slot)))
    };
    let shards: Vec<_> = assignments.iter().filter(may_have_documents).collect();
    let mut task = Task {
        step,
        kind,
        db,
        index,
        colocation: topology.colocation().version,
        timeout: timeout_of(server, &request, kind),
        result_bytes_max: server.shard.output_bytes_max() / RESULT_COPIES / shards.len().max(1),
        statistics: None,
        request: HeldRequest::new(server, request)?,
    };
    let times = vec![Cell::new(Duration::ZERO); shards.len()];
    let mut needed: Vec<_> = shards.iter().zip(&times).collect();
    let ask_all = async |task: &Task, shards: &[(&&Assignment, &Cell<Duration>)]| {
        let started_at = Instant::now();
        let answers = shards.iter().map(|(shard, time)| {
            ask(server, task, shard, arguments)
                .inspect(move |_| time.update(|it| it + started_at.elapsed()))
        });
        try_join_all(answers).await
    };
    if shards.len() > 1 && task.request.parsed.needs_statistics() {
        let mut statistics = Statistics::default();
        let outputs = ask_all(&Task { step: Step::Statistics, ..task.clone() }, &needed).await?;
        for (output, shard) in outputs.iter().zip(std::mem::take(&mut needed)) {
            // Statistics pass the checks of a read, so they can show that a shard has no match. Those of
            // an older release lack the tags.
            let own = Statistics::decode(output).map_err(failure)?;
            if topology.cluster_version() < EXTENDED_SEARCH || task.request.parsed.needs_part(&own)
            {
                needed.push(shard);
            }
            statistics.merge(own);
        }
        task.statistics = Some(Arc::new(statistics));
    }
    let outputs = ask_all(&task, &needed).await?;
    let times = shards.iter().zip(&times).map(|(it, time)| (it.shard, time.get())).collect();
    Ok(Collected { task, definition, outputs, times })
}

/// A shard has few workers, so a search gets no more time than a script.
fn timeout_of(server: &Server, request: &Request, kind: Kind) -> Duration {
    let config = server.gateway.config.borrow();
    let is_query = !matches!(kind, Kind::TagValues | Kind::Info | Kind::Keys);
    let default = is_query.then(|| config.search_timeout());
    let limits = request.timeout_ms().map(Duration::from_millis).or(default).into_iter();
    let limits = limits.chain([config.script_time_limit(), UNLIMITED]);
    limits.filter(|limit| !limit.is_zero()).min().unwrap_or(UNLIMITED)
}

/// Runs a task on the leader of one shard.
async fn ask(
    server: &Server,
    task: &Task,
    Assignment { shard, slots, text }: &Assignment,
    arguments: &[&[u8]],
) -> Result<Vec<u8>> {
    let cluster = &server.gateway.cluster;
    let leader = cluster.leaders.leader_of(*shard).ok_or(UNAVAILABLE)?;
    let run = async {
        if leader == cluster.view.local_id() {
            return task.clone().run(server, slots.clone()).await;
        }
        match task.to_command(server, text, arguments).run(cluster, leader).await {
            Ok(Reply::Bulk(output)) => Ok(output),
            Ok(Reply::Error(text)) => Err(CommandError::text(text)),
            _ => Err(UNAVAILABLE),
        }
    };
    let is_replaced = async {
        while cluster.leaders.leader_of(*shard) == Some(leader) {
            sleep(RETRY_DELAY_MAX).await;
        }
    };
    tokio::select! {
        biased;
        result = run => result,
        () = is_replaced => Err(UNAVAILABLE),
    }
}
