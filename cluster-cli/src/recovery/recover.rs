//! `cluster-cli recover` and `site promote`: repair a cluster after a disaster.
//!
//! [`quoris_recovery`] has the procedure. This module adds the connections, the confirmation, and
//! the restore of slots that no surviving shard has.

use std::cell::RefCell;
use std::collections::BTreeMap;

use quoris_recovery::{
    CallError, Error, Ownership, Recovery, Transport, find_standbys, select_members,
};
use quoris_topology::{Node, Shard, ShardId, Site};
use quoris_types::ReplyCode;
use serde_json::json;

use crate::{
    address::Address,
    args::Recover,
    backup::{
        pitr, restore,
        restore_plan::{RestorePlan, VerifiedBackup},
    },
    connect::{Client, Connection, Connector, diagnostics},
    endpoint::Endpoint,
    error::{CliError, CliResult, ErrorCode},
    membership::{
        candidate::{NewNode, inspect_all, inspect_joining, require_same_persistence},
        join::{JoinTarget, invite, wait_until_joined},
        siblings,
    },
    system::random_bytes,
    table::pluralize,
    terminal::{Progress, confirm, eprint_line, print_line},
    view::{SlotSet, format_slots, slots_in},
    writer::{RecoveryTarget, Writer},
};

/// Sends each request on a new connection, because nodes may restart during a recovery.
struct Connections<'a> {
    args: &'a Recover,
    connector: &'a Connector,
    progress: &'a RefCell<Progress>,
}

impl Transport for Connections<'_> {
    async fn call(&self, address: &str, request: &str) -> Result<Vec<u8>, CallError> {
        let call = async {
            let endpoint = address.parse().map_err(|it| CliError::aborted(format!("{it}")))?;
            let mut node = Connection::open(&endpoint, self.connector).await?;
            node.call_with_timeout(&["CLUSTER", "RECOVER", request], self.args.timeout).await
        };
        let reply = call.await.map_err(|error| CallError {
            message: error.to_string(),
            code: ReplyCode::of(&error.reply),
        })?;
        Ok(reply.as_bytes().unwrap_or_default().to_vec())
    }

    fn address_of(&self, node: &Node) -> String {
        Address::new(&node.host, node.client_port(self.connector.is_tls())).to_string()
    }

    fn report(&self, step: &str) {
        self.progress.borrow_mut().step(step);
    }
}

impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        let code = match error {
            Error::Unreachable(_) => ErrorCode::Unreachable,
            Error::NothingToRecover | Error::Refused(_) => ErrorCode::Aborted,
            Error::Unfinished(_) => ErrorCode::Unfinished,
        };
        CliError::new(code, error.to_string())
    }
}

/// With a `site`, promotes it.
pub async fn run(args: &Recover, site: Option<&Site>, connector: &Connector) -> CliResult {
    let progress = RefCell::new(Progress::Quiet);
    let (transport, run) = (Connections { args, connector, progress: &progress }, random_bytes()?);
    let mut survivors = find_survivors(&transport, site).await?;
    // An interrupted run may have added the new nodes already.
    let joined = inspect_all(&args.new_shard, connector).await?.into_iter();
    for node in joined.filter(NewNode::has_joined).map(|node| Endpoint::seed(node.address)) {
        if !survivors.contains(&node) {
            survivors.push(node);
        }
    }
    let addresses: Vec<String> = survivors.iter().map(ToString::to_string).collect();
    let run = u64::from_le_bytes(run);
    let mut recovery =
        match (Recovery::diagnose(transport, &addresses, site, run, args.timeout).await, site) {
            (Err(Error::NothingToRecover), Some(site)) => {
                let text = format!("site {site} is already the primary site");
                args.output.print(json!({ "steps": [], "may_be_lost": [] }), text);
                return Ok(());
            }
            (result, _) => result?,
        };
    let (mut steps, mut risks) = (recovery.plan().steps.clone(), recovery.plan().risks.clone());
    let lost_slots = recovery.plan().lost_slots.clone();
    let mut source = None;
    if !lost_slots.is_empty() {
        source = Some(SlotSource::open(args, &recovery, &lost_slots).await?);
    }
    let new_nodes =
        inspect_new_shard(args, &survivors[0], !lost_slots.is_empty(), connector).await?;
    if let Some(source) = &source {
        steps.push(source.describe(args, &lost_slots));
        risks.push(source.risk.clone());
        if source.plan.is_some() {
            let receivers = if new_nodes.is_empty() { &survivors } else { &args.new_shard };
            risks.extend(eviction_risk(receivers, connector).await?);
        }
    }
    if !show_plan(args, &steps, &risks)? {
        return Ok(());
    }

    progress.replace(Progress::new(args.output.json));
    let result = execute(args, &survivors[0], &mut recovery, source, &new_nodes, connector).await;
    progress.replace(Progress::Quiet);
    let (restored_keys, warnings) = result.map_err(CliError::unfinished)?;
    risks.extend(warnings.iter().cloned());
    let generation = recovery.topology().fence().generation;
    if args.output.json {
        print_line(json!({
            "steps": steps, "may_be_lost": risks, "generation": generation, "restored_keys": restored_keys
        }));
        return Ok(());
    }
    warnings.iter().for_each(|warning| print_line(format_args!("may be lost: {warning}")));
    if let Some(count) = restored_keys {
        print_line(format_args!("restored {}", pluralize(count, "key")));
    }
    print_line("recovery complete: every shard and the topology group have a leader");
    if let Some(site) = &recovery.plan().promoted_site {
        print_line(format_args!(
            "site {site} is the primary site; move the clients to it, and stop the old one or let it \
             reach this one, which fences it\nnext, erase the old site with `cluster-cli site remove`, and \
             add a standby site with `cluster-cli site add`"
        ));
    } else if site.is_some() {
        print_line("next, add a standby site with `cluster-cli site add` and take a backup");
    } else if recovery.plan().fence.is_some() {
        print_line("next, replace the lost nodes with `cluster-cli add-node` and take a backup");
    }
    Ok(())
}

/// Returns the nodes that continue.
async fn find_survivors(
    transport: &Connections<'_>,
    site: Option<&Site>,
) -> CliResult<Vec<Endpoint>> {
    let args = transport.args;
    match site {
        Some(site) => {
            let seeds: Vec<String> = args.nodes.iter().map(ToString::to_string).collect();
            let addresses = find_standbys(transport, &seeds, site, args.timeout).await?;
            addresses.iter().map(|address| address.parse().map_err(CliError::aborted)).collect()
        }
        None if args.only_named => Ok(args.nodes.clone()),
        None => Ok([args.nodes.clone(), surviving_siblings(transport).await?].concat()),
    }
}

/// Returns the members that share a process with a named node, and are not named themselves.
async fn surviving_siblings(transport: &Connections<'_>) -> CliResult<Vec<Endpoint>> {
    let Connections { args, connector, .. } = transport;
    let mut siblings = siblings::expand(&args.nodes, connector).await?;
    siblings.retain(|node| !args.nodes.contains(node));
    if siblings.is_empty() {
        return Ok(siblings);
    }
    let [named, candidates] = [&args.nodes, &siblings]
        .map(|nodes| nodes.iter().map(ToString::to_string).collect::<Vec<_>>());
    let members = select_members(transport, &named, &candidates, args.timeout).await;
    let members = members.map_err(|error| {
        let advice = "if that node is lost, name every survivor and pass --only-named";
        CliError::new(ErrorCode::Unreachable, format!("{error}; {advice}"))
    })?;
    siblings.retain(|node| members.contains(&node.to_string()));
    Ok(siblings)
}

/// Warns if one of `nodes` makes room for restored keys by evicting others.
async fn eviction_risk(nodes: &[Endpoint], connector: &Connector) -> CliResult<Option<String>> {
    for node in nodes {
        let info = Connection::open(node, connector).await?.call(&["INFO", "memory"]).await?;
        let info = diagnostics::parse_info(&info);
        let evicts = info.get("maxmemory_policy").is_some_and(|policy| policy != "noeviction");
        if evicts && diagnostics::info_number(&info, "maxmemory") > Some(0_u64) {
            return Ok(Some(format!(
                "restored and existing keys, if nodes such as {node} reach maxmemory and evict them"
            )));
        }
    }
    Ok(None)
}

/// Prints the plan and asks for confirmation. Returns `false` for `--dry-run`.
fn show_plan(args: &Recover, steps: &[String], risks: &[String]) -> CliResult<bool> {
    let risk_lines = risks.iter().map(|risk| format!("may be lost: {risk}"));
    let lines = steps.iter().cloned().chain(risk_lines);
    match (args.confirmation.dry_run, args.output.json) {
        (true, true) => print_line(json!({ "steps": steps, "may_be_lost": risks })),
        (true, false) => lines.for_each(print_line),
        (false, true) if args.confirmation.yes => {}
        (false, _) => lines.for_each(eprint_line),
    }
    if args.confirmation.dry_run {
        return Ok(false);
    }
    confirm("This cannot be undone. Proceed?", args.confirmation.yes).map(|()| true)
}

/// Returns the number of restored keys, and the risks that only showed during the recovery.
async fn execute(
    args: &Recover,
    seed: &Endpoint,
    recovery: &mut Recovery<Connections<'_>>,
    source: Option<SlotSource>,
    new_nodes: &[NewNode],
    connector: &Connector,
) -> CliResult<(Option<u64>, Vec<String>)> {
    recovery.restore_quorums().await?;
    let new_shard = form_shard(args, seed, recovery, new_nodes, connector).await?;
    let mut ownership = recovery.reconcile_slots().await?;
    let (mut restored_keys, mut warnings) = (None, Vec::new());
    if let Some(ownership) = &mut ownership {
        if !ownership.outdated.is_empty() {
            warnings.push(format!(
                "keys in slots {}, whose current copy was lost during a migration",
                format_set(&ownership.outdated)
            ));
        }
        if !ownership.missing.is_empty() {
            let is_planned = |slot| recovery.plan().lost_slots.contains(slot);
            let planned = source.filter(|_| ownership.missing.iter().all(is_planned));
            let source = if let Some(source) = planned {
                source
            } else {
                let source = SlotSource::open(args, recovery, &ownership.missing).await?;
                warnings.push(source.risk.clone());
                source
            };
            let shards = new_shard.map_or_else(|| recovery.surviving_shards(), |shard| vec![shard]);
            let counts =
                restore_missing(args, seed, recovery, ownership, &shards, source, connector)
                    .await?;
            restored_keys = counts.map(|(restored, _)| restored);
            if let Some((_, evicted @ 1..)) = counts {
                let keys = pluralize(evicted, "key");
                warnings
                    .push(format!("at least {keys}, which the restore has caused to be evicted"));
            }
        }
    }
    recovery.complete(ownership).await?;
    Ok((restored_keys, warnings))
}

/// Where the keys of slots without a copy come from.
struct SlotSource {
    /// `None` for `--empty`.
    plan: Option<RestorePlan>,
    /// The writes that the source lacks, as a phrase for the operator.
    risk: String,
}

impl SlotSource {
    /// Verifies that the backup is of this cluster and covers `slots`.
    async fn open(
        args: &Recover,
        recovery: &Recovery<Connections<'_>>,
        slots: &SlotSet,
    ) -> CliResult<Self> {
        let names = format_set(slots);
        if args.empty {
            return Ok(SlotSource { plan: None, risk: format!("all keys in slots {names}") });
        }
        let Some(dir) = &args.backup else {
            return Err(CliError::aborted(format!(
                "no survivor has slots {names}; restore them with --backup, or give up their keys \
                 with --empty"
            )));
        };
        let mut progress = Progress::new(args.output.json);
        let backup = VerifiedBackup::open(dir, &mut progress)?;
        let cluster = recovery.topology().cluster_id().map(|id| id.to_string());
        if Some(&backup.manifest.cluster) != cluster.as_ref() {
            return Err(CliError::aborted(format!(
                "{}: this is a backup of another cluster",
                dir.display()
            )));
        }
        let (plan, extent) = if let Some(archive) = &args.archive {
            let program = args.node_binary.as_deref();
            let generation = recovery.topology().fence().generation;
            let plan =
                pitr::plan_latest(&backup, archive, program, slots, generation, &mut progress);
            let plan = plan.await?;
            let extent = plan.incomplete_reason.clone().unwrap_or_default();
            (plan, format!("that are not in the archive ({extent})"))
        } else {
            let files = backup.manifest.shards.iter();
            let files = files.filter(|file| slots_in(&file.slots).any(|slot| slots.contains(slot)));
            let taken_ms = files.map(|file| file.taken_ms).min().unwrap_or(0);
            (
                backup.plan(),
                format!("since the backup of {}", quoris_storage::utc::format(taken_ms)),
            )
        };
        let covered: SlotSet = plan.parts.iter().flat_map(|part| slots_in(&part.slots)).collect();
        let uncovered: SlotSet = slots.iter().filter(|slot| !covered.contains(*slot)).collect();
        if !uncovered.is_empty() {
            let (dir, uncovered) = (dir.display(), format_set(&uncovered));
            return Err(CliError::aborted(format!(
                "{dir}: the backup does not cover slots {uncovered}"
            )));
        }
        if plan.has_damaged_archive && !args.allow_partial {
            let reason = plan.incomplete_reason.unwrap_or_default();
            return Err(CliError::aborted(format!(
                "{reason}; to restore the readable part and lose the later writes, pass \
                 --allow-partial"
            )));
        }
        let gaps = backup.partial_reason().filter(|_| args.archive.is_none());
        let gaps = gaps.map(|reason| format!(", and earlier ones ({reason})")).unwrap_or_default();
        Ok(SlotSource { plan: Some(plan), risk: format!("writes to slots {names} {extent}{gaps}") })
    }

    fn describe(&self, args: &Recover, slots: &SlotSet) -> String {
        let action =
            if self.plan.is_some() { "restored from the backup" } else { "assigned empty" };
        let new_nodes: Vec<String> = args.new_shard.iter().map(ToString::to_string).collect();
        let target = match &new_nodes[..] {
            [] => "the surviving shards".to_owned(),
            nodes => format!("a new shard of {}", nodes.join(" ")),
        };
        format!("slots {} are {action} to {target}", format_set(slots))
    }
}

/// Checks the nodes of `--new-shard` without changing them.
async fn inspect_new_shard(
    args: &Recover,
    seed: &Endpoint,
    has_lost_slots: bool,
    connector: &Connector,
) -> CliResult<Vec<NewNode>> {
    match args.new_shard.len() {
        0 => return Ok(Vec::new()),
        1 | 3 | 5 if has_lost_slots => {}
        1 | 3 | 5 => return Err(CliError::aborted("--new-shard was given, but no shard is lost")),
        _ => return Err(CliError::aborted("a shard must have 1, 3 or 5 nodes")),
    }
    let mut survivor = Connection::open(seed, connector).await?;
    let view = survivor.view().await?;
    let nodes = inspect_joining(&args.new_shard, connector, &view).await?;
    let info = diagnostics::parse_info(&survivor.call(&["INFO", "cluster", "persistence"]).await?);
    let version = diagnostics::info_number(&info, "quoris_cluster_version");
    nodes.iter().try_for_each(|node| node.require_version(version))?;
    let archiving = info.contains_key(diagnostics::ARCHIVE_STATUS).then(|| seed.address());
    nodes.iter().try_for_each(|node| node.require_archive(archiving))?;
    require_same_persistence(nodes.iter().map(NewNode::address_and_persistence))?;
    let owns_slots =
        |node: &&NewNode| view.shard_of(&node.id()).is_some_and(|shard| !shard.slots.is_empty());
    match nodes.iter().find(owns_slots) {
        Some(node) => Err(CliError::aborted(format!(
            "{} is a member already; specify empty nodes",
            node.address
        ))),
        None => Ok(nodes),
    }
}

/// Makes `nodes` a shard without slots, and returns its ID.
async fn form_shard(
    args: &Recover,
    seed: &Endpoint,
    recovery: &mut Recovery<Connections<'_>>,
    nodes: &[NewNode],
    connector: &Connector,
) -> CliResult<Option<ShardId>> {
    let Some((first, others)) = nodes.split_first() else { return Ok(None) };
    let mut client = Client::open(seed, connector).await?;
    invite(&mut client, first, JoinTarget::NewShard).await?;
    let view =
        wait_until_joined(&mut client, &nodes[..1], args.timeout, &mut Progress::Quiet).await?;
    let index = view.shard_index_of(&first.id()).expect("the node has joined");
    for node in others {
        invite(&mut client, node, JoinTarget::Shard(&view.shards[index].id)).await?;
    }
    wait_until_joined(&mut client, nodes, args.timeout, &mut Progress::Quiet).await?;
    let addresses: Vec<String> = nodes.iter().map(|node| node.address.to_string()).collect();
    recovery.add_nodes(&addresses).await?;
    Ok(recovery.topology().node(first.candidate.id).map(|node| node.shard))
}

/// Divides the missing slots among `shards` and restores their keys. Returns the numbers of restored
/// and evicted keys, or `None` for `--empty`.
async fn restore_missing(
    args: &Recover,
    seed: &Endpoint,
    recovery: &Recovery<Connections<'_>>,
    ownership: &mut Ownership,
    shards: &[ShardId],
    source: SlotSource,
    connector: &Connector,
) -> CliResult<Option<(u64, u64)>> {
    let missing = ownership.missing.clone();
    let slots: Vec<_> = missing.iter().collect();
    let mut targets = Vec::new();
    for (shard, share) in shards.iter().zip(slots.chunks(slots.len().div_ceil(shards.len()))) {
        let slots: SlotSet = share.iter().copied().collect();
        recovery.assign_missing(ownership, *shard, &slots).await?;
        let members = recovery.topology().shard(*shard).into_iter().flat_map(Shard::replicas);
        let requests: BTreeMap<_, _> =
            members.map(|node| (node.to_string(), recovery.begin_restore_request(node))).collect();
        targets.push(RecoveryTarget { shard: shard.to_string(), slots, requests });
    }
    let Some(mut plan) = source.plan else { return Ok(None) };
    // Under other colocation rules, any slot of a file can have keys of the missing ones.
    let rules = &recovery.topology().colocation().rules;
    for part in plan.parts.iter_mut().filter(|part| part.preamble.colocation.rules == *rules) {
        let slots: SlotSet = slots_in(&part.slots).filter(|slot| missing.contains(*slot)).collect();
        part.slots = slots.ranges().collect();
    }
    plan.parts.retain(|part| !part.slots.is_empty());
    let status = diagnostics::collect(seed, connector).await?;
    let mut writer = Writer::new(seed, connector.clone(), status.view.clone());
    writer.set_recovery_targets(targets);
    let mut progress = Progress::new(args.output.json);
    restore::load_keys(&plan.parts, &status, &mut writer, &mut progress).await.map(Some)
}

fn format_set(slots: &SlotSet) -> String {
    format_slots(&slots.ranges().collect::<Vec<_>>())
}
