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
    let batch = async || {
        // Neither an alias that moves nor a new index of the same name may redirect the deletion.
        let name = [definition.name()];
        let parse =
            |current: &Definition| Request::parse(current, Kind::Keys, &name).map_err(failure);
        let index = call.resolve_with(cx, name[0], KeyAccess::REMOVE, parse).await?;
        if index.0.id != id {
            return Err(REPLACED);
        }
        attempt(cx, call.db, index, Kind::Keys, &name).await
    };
    while with_retries(cx, batch).await?.outputs.iter().any(|output| !output.is_empty()) {}
    Ok(id)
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
    with_retries(cx, async || {
        let parse =
            |definition: &Definition| Request::parse(definition, kind, &arguments).map_err(failure);
        let index = call.resolve_with(cx, arguments[0], KeyAccess::READ, parse).await?;
        attempt(cx, call.db, index, kind, &arguments).await
    })
    .await
}

async fn with_retries(
    cx: &NodeCx<'_>,
    attempt: impl AsyncFn() -> Result<Collected>,
) -> Result<Collected> {
    let deadline = Instant::now() + cx.gateway.config.borrow().standalone_timeout();
    let mut backoff = None;
    loop {
        match attempt().await {
            Err(error) if error.code() == RETRY_CODE && Instant::now() < deadline => {
                let backoff =
                    backoff.get_or_insert_with(|| cx.gateway.cluster.peers.retry_backoff());
                sleep(backoff.next_delay().min(RETRY_DELAY_MAX)).await;
            }
            result => return result,
        }
    }
}

/// A request for [keys](Kind::Keys) deletes them.
async fn attempt(
    cx: &NodeCx<'_>,
    db: u16,
    (index, definition, request): (Identity, Arc<Definition>, Request),
    kind: Kind,
    arguments: &[&[u8]],
) -> Result<Collected> {
    let topology = cx.gateway.cluster.view.topology();
    let assignments = cx.server.search.assignments(&topology);
    // A rule for a prefix of the index, or for its database, puts all those keys into one slot.
    let slots =
        definition.prefixes().iter().map(|prefix| topology.colocation().colocated_slot(db, prefix));
    let slots: Option<Vec<_>> = slots.collect();
    let may_have_documents = |shard: &&Assignment| {
        slots.as_ref().is_none_or(|slots| slots.iter().any(|slot| shard.slots.contains(*slot)))
    };
    let shards: Vec<_> = assignments.iter().filter(may_have_documents).collect();
    let mut task = Task {
        step: match kind {
            Kind::Keys => Step::Delete,
            Kind::Aggregate if topology.cluster_version() >= PARTIAL_GROUPS => Step::Group,
            _ => Step::Execute,
        },
        kind,
        db,
        index,
        colocation: topology.colocation().version,
        timeout: timeout_of(cx, &request, kind),
        result_bytes_max: cx.server.shard.output_bytes_max() / RESULT_COPIES / shards.len().max(1),
        statistics: None,
        request: HeldRequest::new(cx.server, request)?,
    };
    let times = vec![Cell::new(Duration::ZERO); shards.len()];
    let ask_all = async |task: &Task| {
        let started_at = Instant::now();
        let answers = shards.iter().zip(&times).map(|(shard, time)| {
            ask(cx, task, shard, arguments)
                .inspect(move |_| time.update(|it| it + started_at.elapsed()))
        });
        try_join_all(answers).await
    };
    if shards.len() > 1 && task.request.parsed.needs_statistics() {
        let mut statistics = Statistics::default();
        for output in ask_all(&Task { step: Step::Statistics, ..task.clone() }).await? {
            statistics.merge(Statistics::decode(&output).map_err(failure)?);
        }
        task.statistics = Some(Arc::new(statistics));
    }
    let outputs = ask_all(&task).await?;
    let times = shards.iter().zip(times).map(|(it, time)| (it.shard, time.get())).collect();
    Ok(Collected { task, definition, outputs, times })
}

/// A shard has few workers, so a search gets no more time than a script.
fn timeout_of(cx: &NodeCx<'_>, request: &Request, kind: Kind) -> Duration {
    let config = cx.gateway.config.borrow();
    let is_query = !matches!(kind, Kind::TagValues | Kind::Info | Kind::Keys);
    let default = is_query.then(|| config.search_timeout());
    let limits = request.timeout_ms().map(Duration::from_millis).or(default).into_iter();
    let limits = limits.chain([config.script_time_limit(), UNLIMITED]);
    limits.filter(|limit| !limit.is_zero()).min().unwrap_or(UNLIMITED)
}

/// Runs a task on the leader of one shard.
async fn ask(
    cx: &NodeCx<'_>,
    task: &Task,
    Assignment { shard, slots, text }: &Assignment,
    arguments: &[&[u8]],
) -> Result<Vec<u8>> {
    let cluster = &cx.gateway.cluster;
    let leader = cluster.leaders.leader_of(*shard).ok_or(UNAVAILABLE)?;
    let run = async {
        if leader == cluster.view.local_id() {
            return task.clone().run(cx.server, slots.clone()).await;
        }
        match task.to_command(cx.server, text, arguments).run(cluster, leader).await {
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
