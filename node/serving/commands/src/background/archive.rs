//! Archives the metadata that point-in-time recovery needs in addition to client writes.
//!
//! With `archive-dir`, the leader of a shard
//!
//! - writes [watermarks](ArchiveWatermark), pairs of a log index and a time, which prove that the
//!   archive of an idle shard is complete;
//! - logs the users, settings and index definitions whenever they change, because they are not part
//!   of the shard's state;
//! - flushes the archive after a topology change, because a shard that has given its slots away may
//!   be shut down for good long before `archive-timeout`.

use std::fmt::Write as _;
use std::rc::Rc;
use std::time::Duration;

use quoris_config::Config;
use quoris_config::table::DIRECTIVES;
use quoris_engine::acl::RuleFormat;
use quoris_storage::{ArchiveWatermark, ArchiveWatermarks, SkippedCommand};
use quoris_types::LogIndex;
use tokio::time::{Instant, sleep, timeout};

use crate::server::Server;

const WATERMARK_INTERVAL: Duration = Duration::from_millis(500);
/// `CONFIG SET` sends no signal, so settings are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Each record has all definitions, so this bounds the log's growth while many indexes are created.
const PAUSE_PER_KIB: Duration = Duration::from_millis(1);
/// Shards finish their part of a migration within this time after the topology has changed.
const FLUSH_PERIOD: Duration = Duration::from_secs(2);
/// Limits every wait for a quorum or for the archive.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until it is dropped. Returns at once without `archive-dir`.
pub(crate) async fn run(server: Rc<Server>) {
    if server.shard.group().archive_status().is_some() {
        tokio::join!(
            write_watermarks(&server),
            log_config(&server),
            flush_after_topology_changes(&server)
        );
    }
}

async fn write_watermarks(server: &Server) {
    let mut was_failing = false;
    loop {
        let result = server.advance_watermark().await;
        if let Err(error) = &result
            && !was_failing
        {
            tracing::warn!(%error, "failed to write the archive watermark");
        }
        was_failing = result.is_err();
        sleep(WATERMARK_INTERVAL).await;
    }
}

/// Appends [`Server::cluster_config`] to the log whenever it or the term changes, while this node is
/// the leader.
async fn log_config(server: &Server) {
    let (group, mut changes) = (server.shard.group(), server.gateway.cluster.view.changes());
    let mut last_logged = None;
    loop {
        let topology = server.gateway.cluster.view.topology();
        let versions =
            [server.gateway.acl.version(), topology.indexes().version(), topology.feeds().version];
        let current = Some((group.term(), versions, server.changed_settings()));
        if group.is_leader() && server.shard.can_serve() && current != last_logged {
            let text = server.cluster_config();
            if timeout(STEP_TIMEOUT, server.shard.log_cluster_config(&text)).await == Ok(true) {
                last_logged = current;
            }
            sleep(PAUSE_PER_KIB * (text.len() >> 10) as u32).await;
        }
        if let Ok(Err(_)) = timeout(POLL_INTERVAL, changes.changed()).await {
            return;
        }
    }
}

/// Flushes the archive repeatedly for [`FLUSH_PERIOD`] after each change of the topology epoch.
async fn flush_after_topology_changes(server: &Server) {
    let (group, cluster) = (server.shard.group(), &server.gateway.cluster);
    let (mut changes, mut epoch) = (cluster.view.changes(), cluster.view.topology().epoch());
    while changes.changed().await.is_ok() {
        let previous = std::mem::replace(&mut epoch, cluster.view.topology().epoch());
        let deadline = Instant::now() + FLUSH_PERIOD;
        while previous != epoch
            && group.is_leader()
            && server.is_in_use()
            && Instant::now() < deadline
        {
            let _ = timeout(STEP_TIMEOUT, group.flush_archive()).await;
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Server {
    /// Brings the archive up to date before a shutdown, within a few seconds at most.
    pub async fn finish_archive(&self) {
        let Some(group) = self.shard.try_group().map(|group| group.clone()) else { return };
        if group.archive_status().is_some() && self.is_in_use() {
            let _ = timeout(STEP_TIMEOUT, group.flush_archive()).await;
            let _ = timeout(STEP_TIMEOUT, self.advance_watermark()).await;
            let _ = timeout(STEP_TIMEOUT, group.flush_archive()).await;
        }
    }

    /// False for a new, empty node. It is probably about to join a cluster under another shard ID,
    /// and should not leave a directory in the archive.
    fn is_in_use(&self) -> bool {
        let archived = self.shard.group().archive_status().and_then(|status| status.last);
        !self.gateway.cluster.view.is_single_node()
            || archived.is_some()
            || self.shard.key_count() > 0
    }

    /// The last applied index, which includes every write acknowledged before the call. `None`
    /// unless a quorum confirms that this node is the leader.
    pub(crate) async fn read_index(&self) -> Option<LogIndex> {
        let group = self.shard.group();
        if !group.is_leader() {
            return None;
        }
        timeout(STEP_TIMEOUT, group.renew_lease()).await.ok()?.ok()?;
        group.status().applied.map(|applied| applied.index)
    }

    /// Adds a watermark for the current time and writes the watermarks, if this node is the leader.
    async fn advance_watermark(&self) -> std::io::Result<()> {
        let mut watermarks = self.archive_watermarks.lock().await;
        let (group, time_ms) = (self.shard.group(), self.gateway.service.now_ms());
        if !self.is_in_use() {
            return Ok(());
        }
        let Some(index) = self.read_index().await else { return Ok(()) };
        // The new watermark is useless until its index is archived, so keep the newest usable one.
        let archived = group.archive_status().and_then(|status| status.last);
        let usable = watermarks
            .iter()
            .rfind(|watermark| watermark.index < index && Some(watermark.index) <= archived);
        *watermarks =
            usable.copied().into_iter().chain([ArchiveWatermark { index, time_ms }]).collect();
        let cluster = self.identity.cluster_id.clone();
        let (marks, skipped) = (watermarks.clone(), self.skipped_commands());
        let recoveries = self.gateway.cluster.view.topology().recoveries().to_vec();
        group.write_watermarks(ArchiveWatermarks { cluster, marks, recoveries, skipped }).await
    }

    fn skipped_commands(&self) -> Vec<SkippedCommand> {
        let (topology, shard) = (self.gateway.cluster.view.topology(), &self.identity.shard_id);
        let own = topology.skipped_commands().iter().filter(|it| it.shard.to_string() == *shard);
        own.map(|it| SkippedCommand { index: it.index, term: it.term, offset: it.offset }).collect()
    }

    /// The users, settings, indexes and feeds that a backup includes, as lines:
    ///
    /// ```text
    /// version <version of the user record>
    /// setting <directive> <value>
    /// role <name> <rules>
    /// user <name> <rules>
    /// indexes <version, if it is not 0> <records as JSON>
    /// dictionaries <the same version> <dictionaries as JSON, if there are any>
    /// feeds <version, if it is not 0> <definitions as JSON>
    /// ```
    pub(crate) fn cluster_config(&self) -> Vec<u8> {
        let header = format!("version {}\n{}", self.gateway.acl.version(), self.changed_settings());
        let mut text = header.into_bytes();
        for line in self.gateway.acl.acl_table().lines(RuleFormat::Exact) {
            text.extend_from_slice(&line);
            text.push(b'\n');
        }
        let topology = self.gateway.cluster.view.topology();
        if let version @ 1.. = topology.indexes().version() {
            let records = serde_json::to_string(&topology.indexes().records().collect::<Vec<_>>());
            let records = records.expect("the records are part of the serialized topology");
            text.extend(format!("indexes {version} {records}\n").into_bytes());
            let dictionaries: Vec<_> = topology.indexes().dictionaries().collect();
            if !dictionaries.is_empty() {
                let json = serde_json::to_string(&dictionaries).expect("as for the records");
                text.extend(format!("dictionaries {version} {json}\n").into_bytes());
            }
        }
        if let version @ 1.. = topology.feeds().version {
            let json =
                serde_json::to_string(&topology.feeds().definitions).expect("it has no maps");
            text.extend(format!("feeds {version} {json}\n").into_bytes());
        }
        text
    }

    /// A `setting` line for each backed-up directive that does not have its default value.
    fn changed_settings(&self) -> String {
        let (config, defaults, mut text) =
            (self.gateway.config.borrow(), Config::default(), String::new());
        for directive in DIRECTIVES.iter().filter(|directive| directive.is_backed_up()) {
            let value = config.chosen_value(directive.name);
            if value != defaults.format_value(directive.name) {
                let _ = writeln!(text, "setting {} {}", directive.name, value.unwrap_or_default());
            }
        }
        text
    }
}
