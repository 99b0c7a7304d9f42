//! `cluster-cli import` and `export`: live migration from Redis or Valkey into a cluster, and the
//! reverse copy that allows a rollback.
//!
//! Both copy values instead of replaying commands. Only the names of changed keys are taken from
//! the source, by one *listener* task per master ([`listener`]); each value is then read again and
//! replaces the target's.
//!
//! ```text
//!          ┌─ all keys, as a file or one by one ───────┐
//!  source ─┤                                           ├─▶ RESTORE or DEL ─▶ target
//!          └─ changed key names ─▶ dirty set ─▶ DUMP ──┘
//! ```
//!
//! Copying is therefore idempotent across interruptions, a write may involve keys of any slots, and
//! changes to a hot key are coalesced.
//!
//! Topology changes follow from three rules:
//!
//! * A value is read only from the master that owns its slot and has a listener ([`values`]), so
//!   its next change is recorded.
//! * An operation that changes keys without naming them invalidates slots, which are then scanned
//!   on both sides: a new owner ([`layout`]), a full sync, `FLUSHALL`, `SWAPDB`, a trimmed slot.
//! * The command succeeds only after [`barrier`] has verified that the target has every write,
//!   and that no other client has changed the copy ([`verify`]).
//!
//! A run knows nothing of earlier ones. `--replace` therefore starts with all slots invalidated,
//! which deletes the keys that only the target has ([`surplus`]).

mod barrier;
mod by_type;
mod changes;
mod compare;
pub mod compare_command;
mod copy;
mod cutover;
mod difference;
mod fence;
mod functions;
mod indexes;
mod info;
mod key_types;
mod layout;
mod listener;
mod omissions;
mod payload;
pub mod scan;
mod source;
mod surplus;
mod tracking;
mod values;
mod verify;

use std::{collections::BTreeSet, time::Duration};

use serde_json::json;
use tokio::{
    task::LocalSet,
    time::{sleep, timeout},
};

use self::{
    copy::{Copier, CopyOptions, FINAL_CHECK_TIMEOUT, InterruptState, StopCondition, TargetMode},
    cutover::CutoverResult,
    info::fetch_info,
    layout::LayoutWatcher,
    omissions::Omissions,
    scan::Scan,
    surplus::Surplus,
};
use crate::{
    address::Address,
    args::{CopyArgs, Export, Import, selection::Selection},
    backup::restore,
    connect::{Connection, Connector, ReplyExt as _, diagnostics},
    endpoint::Endpoint,
    error::{CliError, CliResult, ErrorCode},
    slots::colocate,
    system::ShutdownSignals,
    table::{format_bytes, pluralize},
    terminal::{Progress, confirm, eprint_line, print_line},
    view::{Member, Role, Shard, SlotRange, View},
    writer::Writer,
};

/// Runs `import`.
pub async fn import(args: &Import, connector: &Connector) -> CliResult {
    let source = open_source(&args.source.address, &connector.for_source(&args.source)).await?;
    let status = diagnostics::collect(&args.node, connector).await?;
    let mut target = LayoutWatcher::open(&args.node, connector).await?;
    restore::check_target_cluster(&status)?;
    require_distinct(&source, &target)?;
    if !target.layout.databases().is_empty() {
        fence::require_absent(&source, &args.node).await?;
    }
    let mut writer = Writer::new(&args.node, connector.clone(), status.view.clone());
    let Some(options) = plan(&source, (&target, &mut writer), &args.node, &args.copy).await? else {
        return Ok(());
    };
    let (scopes, mut progress) = (args.rules.scopes(), Progress::new(args.copy.output.json));
    colocate::add_all(&args.node, connector, &scopes, &mut progress).await?;
    progress.finish();
    target.refresh_all().await?;
    // The first writer has cached the earlier colocation rules.
    let writer = Writer::new(&args.node, connector.clone(), status.view);
    let stop_at = if args.cutover { StopCondition::Cutover } else { StopCondition::Interrupt };
    let outcome = copy((source, target), writer, &args.copy, options, stop_at).await?;
    outcome.print(args.copy.output.json);
    if outcome.cutover.is_some() && !args.copy.output.json {
        print_line(describe_rollback(args));
    }
    Ok(())
}

/// A rollback without the selection would delete the keys that the import has left out.
fn describe_rollback(args: &Import) -> String {
    let mut words =
        vec![format!("cluster-cli export {} {} --replace", args.node, args.source.address)];
    if !args.copy.selection.keeps_names_and_databases() {
        words.push("with a selection that reverses".into());
    }
    words.extend(args.copy.selection.to_options());
    format!("to keep a rollback possible, then re-enable writes and run: {}", words.join(" "))
}

/// Runs `export`.
pub async fn export(args: &Export, connector: &Connector) -> CliResult {
    let target_connector =
        connector.for_external(args.target_user.as_deref(), args.target_password.as_deref());
    let source = open_source(&args.node, connector).await?;
    let view = fetch_view(&args.target, &target_connector).await?;
    let target = LayoutWatcher::open(&args.target, &target_connector).await?;
    require_distinct(&source, &target)?;
    let mut writer = Writer::new(&args.target, target_connector, view);
    let Some(options) = plan(&source, (&target, &mut writer), &args.target, &args.copy).await?
    else {
        return Ok(());
    };
    let stop_at = if args.once { StopCondition::CaughtUp } else { StopCondition::Interrupt };
    copy((source, target), writer, &args.copy, options, stop_at)
        .await?
        .print(args.copy.output.json);
    Ok(())
}

/// Refuses a copy within one cluster, in which every write would be a new change to copy.
fn require_distinct(source: &LayoutWatcher, target: &LayoutWatcher) -> CliResult {
    if source.layout.cluster_id().is_some_and(|id| target.layout.cluster_id() == Some(id)) {
        return Err(CliError::aborted("the source and the target are the same cluster"));
    }
    Ok(())
}

/// The stream of a feed can be neither deleted nor replaced.
async fn require_no_feeds(target: &Writer) -> CliResult {
    if target.is_quoris()
        && !target.connect().await?.call_raw(&["FEED.LIST"]).await?.items().is_empty()
    {
        return Err(CliError::aborted(
            "--replace would delete the streams of the target's feeds; drop them, or use --merge",
        ));
    }
    Ok(())
}

/// Scans the source up to its first selected key, and fails if there is none.
async fn require_selected_key(source: &LayoutWatcher, selection: &Selection) -> CliResult {
    for master in source.layout.masters() {
        let mut scan = Scan::new(source.connect(&master.endpoint).await?).await?;
        loop {
            match scan.next().await {
                Ok(None) => break,
                Ok(Some(keys)) => {
                    if keys.iter().any(|(db, key)| selection.map_key(*db, key).is_some()) {
                        return Ok(());
                    }
                }
                // The source denies `SCAN`, which a copy as a replica does not need.
                Err(error) if error.code == ErrorCode::Aborted => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }
    Err(empty_selection_error())
}

fn empty_selection_error() -> CliError {
    CliError::aborted("--match and --exclude select no key of the source")
}

/// Shows what the copy will omit and delete, and has the user confirm it. Changes nothing. Returns
/// `None` for a dry run.
async fn plan(
    source: &LayoutWatcher,
    (target, writer): (&LayoutWatcher, &mut Writer),
    target_address: &Address,
    args: &CopyArgs,
) -> CliResult<Option<CopyOptions>> {
    let (selection, is_dry_run) = (&args.selection, args.confirmation.dry_run);
    let key_count: u64 = target.layout.masters().map(|master| master.info.key_count()).sum();
    let mode = match key_count {
        _ if args.merge => TargetMode::Merge,
        _ if args.replace => TargetMode::Replace,
        0 => TargetMode::Empty,
        _ if is_dry_run => TargetMode::Replace,
        _ => {
            return Err(CliError::aborted(format!(
                "{target_address} has {}; add --replace to make it equal to the source, or --merge \
                 to keep the keys that the source lacks",
                pluralize(key_count, "key")
            )));
        }
    };
    let mut progress = Progress::new(args.output.json);
    if progress.is_live() {
        progress.step("checking the keys");
    }
    if selection.is_partial() {
        require_selected_key(source, selection).await?;
    }
    let mut omissions = Omissions::find(source, target, selection).await?;
    key_types::find_omissions(source, target, selection, &mut omissions).await?;
    let mut reported_omissions = BTreeSet::new();
    omissions.report(&mut reported_omissions, |text| progress.warn(text));
    if !args.allow_omissions && !is_dry_run {
        omissions.require_none()?;
    }
    let source_types = key_types::supported_types(source).await?;
    let surplus = match mode {
        TargetMode::Replace => {
            require_no_feeds(writer).await?;
            Surplus::find((source, &source_types), (target, writer), selection).await?
        }
        TargetMode::Empty | TargetMode::Merge => Surplus::default(),
    };
    surplus.describe_kept().for_each(|text| progress.warn(&text));
    progress.finish();
    if is_dry_run {
        print_dry_run(source, selection, target_address);
        if !surplus.is_empty() {
            print_line(surplus.describe());
        }
        return Ok(None);
    }
    if !surplus.is_empty() {
        eprint_line(surplus.describe());
        confirm("Delete them, and overwrite keys with the same names?", args.confirmation.yes)?;
    } else if key_count > 0 {
        confirm("Overwrite existing keys with the same names?", args.confirmation.yes)?;
    }
    Ok(Some(CopyOptions {
        mode,
        allows_omissions: args.allow_omissions,
        reported_omissions,
        source_types,
    }))
}

/// Refuses the standalone port, whose key counts and replication stream are those of one replica.
async fn open_source(address: &Endpoint, connector: &Connector) -> CliResult<LayoutWatcher> {
    let source = LayoutWatcher::open(address, connector).await?;
    if source.layout.masters().any(|master| master.info.is_standalone_port()) {
        return Err(CliError::aborted(format!(
            "{address} is a standalone port; specify the node's `port` instead"
        )));
    }
    Ok(source)
}

/// Returns the target's slot ownership. A server without cluster mode owns all slots.
async fn fetch_view(address: &Endpoint, connector: &Connector) -> CliResult<View> {
    let mut server = Connection::open(address, connector).await?;
    let info = fetch_info(&mut server).await?;
    if info.number("cluster_enabled") != 0 {
        return server.view().await;
    }
    if info.text("role") == "slave" {
        return Err(CliError::aborted(format!(
            "{address} is a replica and does not accept writes"
        )));
    }
    let member = Member {
        id: String::new(),
        cluster: server.identity().cluster.clone(),
        shard: server.identity().shard.clone(),
        address: address.address().clone(),
        zone: String::new(),
        site: quoris_topology::Site::default(),
        is_standby: false,
        role: Role::Leader,
        offset: 0,
    };
    let shard = Shard {
        id: String::new(),
        slots: vec![SlotRange::ALL],
        members: vec![member],
        standbys: Vec::new(),
    };
    Ok(View { shards: vec![shard] })
}

/// Copies from the first of `sides` to the second until `stop_at`. Fails unless the target is then
/// complete and current.
async fn copy(
    sides: (LayoutWatcher, LayoutWatcher),
    writer: Writer,
    args: &CopyArgs,
    options: CopyOptions,
    stop_at: StopCondition,
) -> CliResult<Outcome> {
    let (selection, is_json) = (&args.selection, args.output.json);
    let signals = ShutdownSignals::listen_except_hangup()?;
    let copying = async {
        let mut copier =
            Copier::new(sides, writer, selection, options, Progress::new(is_json)).await?;
        let interrupt = InterruptState::default();
        let result = tokio::select! {
            result = copier.run(stop_at, &interrupt) => result,
            reason = wait_for_interrupt(signals, stop_at, &interrupt) => Err(CliError::unfinished(reason)),
        };
        match result {
            Ok(cutover) => Ok(Outcome {
                keys: copier.copied_keys,
                changes: copier.copied_changes,
                omitted: copier.omitted_keys.len() as u64,
                cutover,
            }),
            Err(error) => {
                let text = format!(
                    "{error}; the copy is incomplete and may lack {}",
                    copier.describe_missing()
                );
                // The target may have been written to.
                let is_aborted = error.code == ErrorCode::Aborted;
                Err(CliError::new(
                    if is_aborted { ErrorCode::Unfinished } else { error.code },
                    text,
                ))
            }
        }
    };
    let outcome = LocalSet::new().run_until(Box::pin(copying)).await?;
    outcome.cutover.iter().try_for_each(CutoverResult::require_writes_rejected)?;
    Ok(outcome)
}

/// The result of a successful copy.
struct Outcome {
    keys: u64,
    changes: u64,
    omitted: u64,
    cutover: Option<CutoverResult>,
}

impl Outcome {
    fn print(&self, is_json: bool) {
        let Outcome { keys, changes, omitted, .. } = *self;
        let cutover = self.cutover.as_ref();
        if is_json {
            return print_line(json!({
                "keys": keys,
                "changes": changes,
                "omitted": omitted,
                "left": 0,
                "cut_over": cutover.is_some(),
                "compared": cutover.map(|cutover| cutover.compared_keys),
                "source_rejects_writes": cutover.is_some_and(|cutover| cutover.rejects_writes),
            }));
        }
        print_line(format_args!(
            "copied {}, followed by {}",
            pluralize(keys, "key"),
            pluralize(changes, "change")
        ));
        if omitted > 0 {
            print_line(format_args!("omitted {}", pluralize(omitted, "key")));
        }
        if let Some(cutover) = cutover {
            print_line(cutover.summary());
        }
    }
}

/// Waits for a signal, and returns the reason when the copier is to be canceled. A copier that
/// replicates until then first gets time to catch up, unless another signal arrives. A cutover in
/// progress is never canceled.
async fn wait_for_interrupt(
    mut signals: ShutdownSignals,
    stop_at: StopCondition,
    interrupt: &InterruptState,
) -> &'static str {
    signals.wait().await;
    interrupt.is_interrupted.set(true);
    if stop_at == StopCondition::Interrupt {
        while timeout(FINAL_CHECK_TIMEOUT, signals.wait()).await.is_err() {
            if !interrupt.has_compared_keys.take() {
                return "the final check has timed out";
            }
        }
    }
    while interrupt.is_cutting_over.get() {
        sleep(Duration::from_millis(10)).await;
    }
    "interrupted"
}

/// Prints what would be copied, for `--dry-run`.
fn print_dry_run(source: &LayoutWatcher, selection: &Selection, target: &Address) {
    for master in source.layout.masters() {
        print_line(format_args!(
            "{}: {}, {}{}, {} of memory, to {target}",
            master.endpoint,
            master.info.version(),
            if selection.is_partial() { "a subset of " } else { "" },
            pluralize(master.info.key_count(), "key"),
            format_bytes(master.info.number("used_memory")),
        ));
    }
}
