//! `cluster-cli restore`: loads a backup, or a single RDB file from Redis or Valkey, into a cluster
//! with any number of shards.
//!
//! `cluster-cli` cannot decode values. It sends each file in chunks to a node (`CLUSTER UNPACK`),
//! receives the commands that recreate the contents, and sends each command to the current leader
//! for its key's slot.

use std::{
    cell::RefCell, collections::BTreeMap, fmt::Display, fs::File, io::Read as _, path::Path,
    time::Duration,
};

use quoris_diagnostics::feeds::feed_states;
use quoris_resp::Reply;
use quoris_types::colocation::{Colocation, Scope};
use quoris_types::feed::Feed;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::{
    args::{
        Restore,
        selection::{DbKey, Selection},
    },
    backup::{
        cluster_config::ClusterConfig,
        indexes, pitr,
        restore_plan::{RestoreFile, RestorePlan, VerifiedBackup, read_header},
    },
    connect::{
        Connection, Connector, ReplyExt,
        diagnostics::{self, ClusterStatus, info_number, now_ms},
    },
    endpoint::Endpoint,
    error::{CliError, CliResult, ErrorCode},
    slots::colocate,
    table::{format_bytes, pluralize},
    terminal::{Progress, confirm, print_line},
    view::{SlotRange, SlotSet, format_slots, slots_in},
    writer::{BATCH_TIMEOUT, Request, Writer},
};

/// The number of file bytes in one `CLUSTER UNPACK`.
const CHUNK_BYTES: usize = 256 << 10;

/// The number of attempts per file, because the node that unpacks it can fail.
const UNPACK_ATTEMPTS: u32 = 5;

/// A node above its `maxmemory` starts to evict within this time.
const EVICTION_DELAY: Duration = Duration::from_millis(500);

pub async fn run(args: &Restore, connector: &Connector) -> CliResult {
    let mut progress = Progress::new(args.output.json);
    let plan = build_plan(args, &mut progress, connector).await?;
    if let Some(missing) = plan.incomplete_reason.as_ref().filter(|_| !args.allow_partial) {
        return Err(CliError::aborted(format!(
            "{missing}; nothing was changed (use --allow-partial to restore the available \
             data)"
        )));
    }
    let initial_status = diagnostics::collect(&args.node, connector).await?;
    let mut node = Connection::open(&args.node, connector).await?;
    check_version(&plan, &initial_status)?;
    check_formats(&plan, &args.node, connector).await?;
    check_databases(&plan, &args.selection, &mut node).await?;
    let config = plan.config.as_ref().filter(|_| !args.data_only && args.selection.is_identity());
    let acl_changes = match config {
        Some(config) => Some(config.acl_changes(&mut node).await?),
        None => None,
    };
    check_target_cluster(&initial_status)?;
    check_no_feeds(&initial_status, config)?;
    check_existing_keys(&initial_status, args.replace, args.yes)?;
    if !args.data_only && args.selection.is_identity() {
        let result =
            colocate::add_all(&args.node, connector, &rules_of(&plan), &mut progress).await;
        result.map_err(|error| {
            CliError::new(error.code, format!("{error}; --data-only skips the colocation rules"))
        })?;
    }

    let mut writer = Writer::new(&args.node, connector.clone(), initial_status.view.clone());
    let Loaded { key_count, functions } =
        load_files(&plan.parts, &args.selection, &mut writer, &mut progress).await?;
    if key_count == 0 && args.selection.is_partial() {
        return Err(CliError::aborted(format!(
            "--match and --exclude select no key of {}; nothing was changed",
            args.from.display()
        )));
    }
    for request in functions {
        writer.send_with_retry(vec![request]).await.map_err(incomplete_error)?;
    }
    let records = config.map_or(&[][..], |config| &config.indexes);
    let dictionaries = config.map_or(&[][..], |config| &config.dictionaries);
    let index_check = indexes::restore(records, dictionaries, &mut writer, &mut progress).await;
    // Indexes need memory too.
    let eviction_check = check_evictions(&initial_status, &mut writer).await;
    progress.finish();
    let (mut feed_check, mut changed_settings, mut changed_users) = (Ok(()), Ok(0), 0);
    if let Some((config, acl_changes)) = config.zip(acl_changes) {
        feed_check = config.restore_feeds(&mut writer).await;
        changed_settings = config.restore_settings(&mut writer).await;
        changed_users = acl_changes.apply(&mut writer).await?;
    }
    let changed_settings = eviction_check.and(index_check).and(feed_check).and(changed_settings)?;
    let feed_count = config.map_or(0, |config| config.feeds.definitions.len());
    let file_count = plan.parts.len();
    if args.output.json {
        let complete = plan.incomplete_reason.is_none();
        print_line(json!({
            "files": file_count, "keys": key_count, "users": changed_users, "settings": changed_settings,
            "indexes": records.len(), "feeds": feed_count, "complete": complete
        }));
    } else {
        if changed_users + changed_settings > 0 {
            let settings = pluralize(changed_settings as u64, "setting");
            print_line(format_args!("restored {settings}, and users and roles: {changed_users}"));
        }
        if !records.is_empty() {
            print_line(format_args!("restored search indexes: {}", records.len()));
        }
        if feed_count > 0 {
            print_line(format_args!("restored feeds: {feed_count}"));
        }
        print_line(format_args!(
            "restored {} from {}",
            pluralize(key_count, "key"),
            pluralize(file_count as u64, "file")
        ));
    }
    plan.incomplete_reason
        .map_or(Ok(()), |reason| Err(CliError::unfinished(format!("partial restore: {reason}"))))
}

/// The scopes of the newest colocation rules in the files.
fn rules_of(plan: &RestorePlan) -> Vec<Scope> {
    let newest =
        plan.parts.iter().map(|file| &file.preamble.colocation).max_by_key(|it| it.version);
    newest.iter().flat_map(|it| &it.rules).map(|rule| rule.scope.clone()).collect()
}

/// Verifies all input before anything is written.
async fn build_plan(
    args: &Restore,
    progress: &mut Progress,
    connector: &Connector,
) -> CliResult<RestorePlan> {
    if args.from.is_file() {
        if args.point.until.is_some() {
            return Err(CliError::aborted(
                "--until requires a backup directory, not a single file",
            ));
        }
        progress.step(format!("verifying {}", args.from.display()));
        return RestorePlan::from_file(&args.from);
    }
    let mut cluster_now_ms = 0;
    if args.point.until.is_some() {
        cluster_now_ms = now_ms(&mut Connection::open(&args.node, connector).await?).await?;
    }
    pitr::plan(&VerifiedBackup::open(&args.from, progress)?, &args.point, cluster_now_ms, progress)
        .await
}

/// The stream of a feed cannot be overwritten, and its consumers must learn that the keys were.
fn check_no_feeds(target: &ClusterStatus, config: Option<&ClusterConfig>) -> CliResult {
    let existing = feed_states(target);
    let mut restored = config.iter().flat_map(|config| &config.feeds.definitions);
    match restored.find(|feed| existing.contains_key(&feed.name)) {
        Some(Feed { name, .. }) => Err(CliError::aborted(format!(
            "the target has the feed {name} of the backup; run `cluster-cli feed drop {name}`, and \
             the restore creates it again"
        ))),
        None => Ok(()),
    }
}

/// Refuses data of a cluster version that the target has not reached.
fn check_version(plan: &RestorePlan, target: &ClusterStatus) -> CliResult {
    let newest = plan.parts.iter().map(|file| file.preamble.cluster_version).max();
    match newest.zip(target.cluster_version()) {
        Some((needed, active)) if needed > active => Err(CliError::aborted(format!(
            "the backup has cluster version {needed}, but the target has {active}; upgrade the \
             target and run `cluster-cli upgrade finalize`"
        ))),
        _ => Ok(()),
    }
}

/// Refuses files whose RDB version the target cannot decode.
async fn check_formats(plan: &RestorePlan, node: &Endpoint, connector: &Connector) -> CliResult {
    let mut files_by_header = BTreeMap::new();
    for file in &plan.parts {
        files_by_header.insert(read_header(&file.path)?, &file.path);
    }
    for (header, path) in files_by_header {
        // A connection decodes one file.
        let mut unpacker = Connection::open(node, connector).await?;
        let args = [&b"CLUSTER"[..], b"UNPACK", &header];
        let reply = unpacker.call_binary(&args, BATCH_TIMEOUT).await?;
        if let Some(text) = reply.as_error().filter(|text| text.starts_with("ERR")) {
            let advice = "upgrade the target, or load the file into the server that wrote it and \
                          use `cluster-cli import`";
            return Err(CliError::file(path, format!("{text}; {advice}")));
        }
    }
    Ok(())
}

/// Refuses a target with too few databases.
async fn check_databases(
    plan: &RestorePlan,
    selection: &Selection,
    node: &mut Connection,
) -> CliResult {
    let databases = plan.parts.iter().flat_map(|file| &file.preamble.databases);
    let highest = databases.map(|db| selection.map_database(*db)).max();
    // With a key pattern, the keys of that database may all be filtered out.
    let Some(highest) = highest.filter(|db| *db > 0 && !selection.is_partial()) else {
        return Ok(());
    };
    node.call(&["SELECT", &highest.to_string()]).await.map(drop).map_err(|error| {
        CliError::aborted(format!(
            "the backup has keys in database {highest}, but {error}; raise `databases` or use \
             --database"
        ))
    })
}

/// Fails if the target has evicted keys since `before`, because restored keys may be among them.
async fn check_evictions(before: &ClusterStatus, writer: &mut Writer) -> CliResult {
    match count_evictions(before, writer).await? {
        0 => Ok(()),
        count => Err(CliError::unfinished(format!(
            "the target evicted at least {} during the restore; raise maxmemory or add shards, and \
             run it again with --replace",
            pluralize(count, "key")
        ))),
    }
}

/// The largest number of keys that one node has evicted since `before`.
async fn count_evictions(before: &ClusterStatus, writer: &mut Writer) -> CliResult<u64> {
    let has_limit = |report: &diagnostics::NodeReport| {
        info_number(&report.server_info, "maxmemory") > Some(0_u64)
    };
    if before.reports().any(has_limit) {
        sleep(EVICTION_DELAY).await;
    }
    let evicted = |report: &diagnostics::NodeReport| {
        info_number(&report.server_info, "evicted_keys").unwrap_or(0_u64)
    };
    let after = writer.cluster_status().await?;
    let newly_evicted = |report: &diagnostics::NodeReport| {
        let (old, new) = (before.report(&report.id).map_or(0, evicted), evicted(report));
        // A restart resets the counter.
        new.checked_sub(old).unwrap_or(new)
    };
    Ok(after.reports().map(newly_evicted).max().unwrap_or(0))
}

/// Loads only the keys of `files`, and returns the numbers of restored and evicted keys.
/// `before` is the status of the target.
pub async fn load_keys(
    files: &[RestoreFile],
    before: &ClusterStatus,
    writer: &mut Writer,
    progress: &mut Progress,
) -> CliResult<(u64, u64)> {
    let key_count = load_files(files, &Selection::default(), writer, progress).await?.key_count;
    Ok((key_count, count_evictions(before, writer).await?))
}

/// The result of loading files.
#[derive(Default)]
struct Loaded {
    key_count: u64,
    /// The requests that load the function libraries, which have not been sent. Any leader accepts
    /// them for all shards.
    functions: Vec<Request>,
}

fn incomplete_error(cause: impl Display) -> CliError {
    CliError::unfinished(format!("the restore is incomplete: {cause}"))
}

/// Loads the keys of all files of the plan into the target.
async fn load_files(
    files: &[RestoreFile],
    selection: &Selection,
    writer: &mut Writer,
    progress: &mut Progress,
) -> CliResult<Loaded> {
    // Every shard has a copy of the function libraries, and some copies may be outdated.
    let newest = files.iter().max_by_key(|file| file.preamble.functions_version);
    let (mut total, source_keys) = (Loaded::default(), SourceKeys::default());
    for file in files {
        let name = file.path.display().to_string();
        let len = file.path.metadata().map_or(0, |metadata| metadata.len());
        let filter = Filter {
            selection,
            slots: slots_in(&file.slots).collect(),
            colocation: &file.preamble.colocation,
            source_keys: &source_keys,
        };
        let mut attempts = 0;
        let loaded = loop {
            attempts += 1;
            let (input, unpacker) = ((&*file.path, len, &*name), writer.connect().await?);
            match load_filtered(input, unpacker, &filter, writer, progress).await {
                Ok(loaded) => break loaded,
                Err(error)
                    if error.code == ErrorCode::Unreachable && attempts < UNPACK_ATTEMPTS => {}
                Err(error) => return Err(incomplete_error(error)),
            }
        };
        total.key_count += loaded.key_count;
        if newest.is_some_and(|newest| std::ptr::eq(newest, file)) {
            total.functions = loaded.functions;
        }
    }
    Ok(total)
}

/// Maps a target key to the first source key that was restored under its name. Only covers names
/// that `--rename` or `--database` could produce from several source keys.
type SourceKeys = RefCell<BTreeMap<DbKey, DbKey>>;

/// Selects the keys that are restored from a file.
struct Filter<'a> {
    selection: &'a Selection,
    /// The slots that are restored from this file.
    slots: SlotSet,
    /// The rules under which the file was written.
    colocation: &'a Colocation,
    source_keys: &'a SourceKeys,
}

impl Filter<'_> {
    /// Fails if another source key has already been restored under the name `target_key`.
    fn check_collision(&self, source: (u16, &[u8]), target_key: &DbKey) -> CliResult {
        if self.selection.is_identity()
            || self.selection.source_keys(target_key.0, &target_key.1).len() < 2
        {
            return Ok(());
        }
        let source = (source.0, source.1.to_vec());
        let mut source_keys = self.source_keys.borrow_mut();
        let first = source_keys.entry(target_key.clone()).or_insert_with(|| source.clone());
        if *first == source {
            return Ok(());
        }
        let [first, second, target] = [&*first, &source, target_key]
            .map(|(db, key)| format!("{} (database {db})", key.escape_ascii()));
        Err(CliError::unfinished(format!(
            "{first} and {second} would both become {target}; change --rename or --database"
        )))
    }

    /// Maps a source key to its database and name in the target, or `None` if it is not restored.
    fn map_key(&self, db: u16, key: &[u8]) -> Option<(u16, Vec<u8>)> {
        // A key that was moving is in the file of its old shard, of its new one, or in both.
        let is_selected = self.slots.contains(self.colocation.slot_of(db, key))
            || self.colocation.moving().is_some_and(|scope| scope.matches(db, key));
        self.selection.map_key(db, key).filter(|_| is_selected)
    }
}

/// Rejects a cluster with unowned slots, or one in which keys would expire early.
pub fn check_target_cluster(status: &ClusterStatus) -> CliResult {
    let gaps = status.view.unowned_slots();
    if !gaps.is_empty() {
        let gaps = format_slots(&gaps);
        return Err(CliError::aborted(format!(
            "no shard owns slots {gaps}; see `cluster-cli check`"
        )));
    }
    if let Some(finding) = quoris_diagnostics::findings::check_shard_time_ahead(status) {
        return Err(CliError::aborted(format!("{}. {}", finding.text, finding.explanation)));
    }
    Ok(())
}

/// Rejects a non-empty cluster unless `may_replace` is set and confirmed.
fn check_existing_keys(status: &ClusterStatus, may_replace: bool, yes: bool) -> CliResult {
    let key_count_max = status.reports().map(|report| report.key_count).max().unwrap_or(0);
    if key_count_max == 0 {
        return Ok(());
    }
    if !may_replace {
        return Err(CliError::aborted(
            "the cluster is not empty; add --replace to overwrite existing keys with the same \
             names and keep the others",
        ));
    }
    confirm("Overwrite existing keys with the same names?", yes)
}

/// Loads the selected keys of an RDB file into the target and returns their number. `file` is the
/// path, length and display name. `unpacker` is a connection to any Quoris node, which only decodes
/// the file. The error has the code `Aborted` if it cannot.
pub async fn load_file(
    file: (&Path, u64, &str),
    unpacker: Connection,
    selection: &Selection,
    (ranges, colocation): (&[SlotRange], &Colocation),
    writer: &mut Writer,
    progress: &mut Progress,
) -> CliResult<u64> {
    let (slots, source_keys) = (slots_in(ranges).collect(), &SourceKeys::default());
    let filter = Filter { selection, slots, colocation, source_keys };
    Ok(load_filtered(file, unpacker, &filter, writer, progress).await?.key_count)
}

/// Like [`load_file`], with a prepared filter.
async fn load_filtered(
    (path, len, name): (&Path, u64, &str),
    mut unpacker: Connection,
    filter: &Filter<'_>,
    writer: &mut Writer,
    progress: &mut Progress,
) -> CliResult<Loaded> {
    let read_error = |error| CliError::unfinished(format!("{}: {error}", path.display()));
    let mut file = File::open(path).map_err(read_error)?;
    let (mut bytes_read, mut key_count, mut db, mut at_eof) = (0, 0, 0, false);
    let mut chunk = vec![0; CHUNK_BYTES];
    // `BLESS` exempts a key from eviction, so it is sent after the `RESTORE` that creates the key.
    let (mut pending, mut bless_requests, started_at) = (Vec::new(), Vec::new(), Instant::now());
    let mut functions = Vec::new();
    while !at_eof {
        let chunk_len = file.read(&mut chunk).map_err(read_error)?;
        at_eof = chunk_len == 0;
        let args = [&b"CLUSTER"[..], b"UNPACK", &chunk[..chunk_len]];
        // Unpack the next chunk while the previous commands are delivered.
        let (reply, delivery_result) = tokio::join!(
            unpacker.call_binary(&args, BATCH_TIMEOUT),
            writer.send_with_retry(pending)
        );
        delivery_result?;
        writer.send_with_retry(std::mem::take(&mut bless_requests)).await?;
        let reply = reply?;
        if let Some(text) = reply.as_error() {
            return Err(CliError::aborted(format!("{name}: {text}")));
        }
        if let Some(skipped) = reply.items().last().and_then(Reply::as_str) {
            progress.warn(&format!("{name}: not copied: {skipped}"));
        }
        pending = route_unpacked_commands(
            &reply,
            &mut db,
            filter,
            &mut bless_requests,
            &mut functions,
            writer,
        )
        .await?;
        key_count += pending.len() as u64;
        bytes_read += chunk_len as u64;
        let rate = format_bytes((bytes_read as f64 / started_at.elapsed().as_secs_f64()) as u64);
        let text = format!(
            "{name}: {}, {} of {}, {rate}/s",
            pluralize(key_count, "key"),
            format_bytes(bytes_read),
            format_bytes(len)
        );
        progress.set_fraction(bytes_read as f64 / len as f64, text);
    }
    writer.send_with_retry(pending).await?;
    writer.send_with_retry(bless_requests).await?;
    Ok(Loaded { key_count, functions })
}

/// Converts the reply of `CLUSTER UNPACK` into the requests that create keys. `functions`
/// receives those that load function libraries. `bless_requests` receives
/// the `BLESS` requests, which exempt a key from eviction and must be sent after it exists.
async fn route_unpacked_commands(
    unpacked: &Reply,
    db: &mut u16,
    filter: &Filter<'_>,
    bless_requests: &mut Vec<Request>,
    functions: &mut Vec<Request>,
    writer: &mut Writer,
) -> CliResult<Vec<Request>> {
    let mut requests = Vec::new();
    writer.colocation().await?;
    let map_key = |db, key: &[u8], writer: &Writer| {
        filter.map_key(db, key).filter(|(db, key)| writer.is_target_of(*db, key))
    };
    for request in unpacked.items().iter().filter_map(Reply::as_slice) {
        let args: Vec<&[u8]> = request.iter().filter_map(Reply::as_bytes).collect();
        match args[..] {
            [b"SELECT", number] => {
                let number = std::str::from_utf8(number).ok().and_then(|text| text.parse().ok());
                *db = number.unwrap_or(0);
            }
            [b"RESTORE", key, ..] => {
                let Some(renamed) = map_key(*db, key, writer) else { continue };
                filter.check_collision((*db, key), &renamed)?;
                let (db, key) = renamed;
                let args = [&args[..1], &[&key], &args[2..]].concat();
                requests.push(Request::for_key(&key, db, &args));
            }
            [b"BLESS", verb, key, flag] => {
                let key = map_key(*db, key, writer).filter(|_| writer.is_quoris());
                let Some((db, key)) = key else { continue };
                let request = Request::for_key(&key, db, &[b"BLESS", verb, &key, flag]);
                bless_requests.push(request.tolerate_missing_key());
            }
            [b"FUNCTION", ..] => functions.push(Request::keyless(0, &args)),
            _ => drop(writer.send_with_retry(vec![Request::keyless(0, &args)]).await?),
        }
    }
    Ok(requests)
}

#[cfg(test)]
mod tests {
    use quoris_storage::Preamble;

    use super::*;
    use crate::connect::diagnostics::fixture::{healthy_view, status_from_view};

    #[test]
    fn backup_of_a_later_cluster_version_is_refused() {
        let mut target = status_from_view(healthy_view());
        let info = &mut target.nodes[0].report.as_mut().unwrap().server_info;
        info.insert("quoris_cluster_version".into(), "2".into());
        for (cluster_version, is_accepted) in [(0, true), (2, true), (3, false)] {
            let preamble = Preamble { cluster_version, ..Preamble::default() };
            let parts = vec![RestoreFile { path: "a.rdb".into(), slots: Vec::new(), preamble }];
            let plan = RestorePlan { parts, ..RestorePlan::default() };
            assert_eq!(check_version(&plan, &target).is_ok(), is_accepted);
        }
    }
}
