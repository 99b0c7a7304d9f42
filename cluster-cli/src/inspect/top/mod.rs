//! `cluster-cli top`: a live view of cluster activity.
//!
//! One task per node takes a sample in each interval, and one task per shard scans for big keys.
//! Their results are collected in a [`model`], and the screen is redrawn after each update or key
//! press.

mod big_keys;
mod model;
mod prefixes;
mod sampler;
mod screen;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::IsTerminal,
};

use crossterm::event::{Event, EventStream, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use futures::StreamExt;
use quoris_types::observer::TOP_CLIENT_NAME;
use serde_json::json;
use tokio::{
    sync::mpsc::{Receiver, Sender, channel},
    task::{AbortHandle, JoinSet},
    time::{Instant, interval},
};

use self::{
    big_keys::{BigKeyScan, ScanUpdate, scan_loop},
    model::Model,
    sampler::{SampleResult, sample_loop},
    screen::{Screen, render_text},
};
use crate::{
    address::Address,
    args::Top,
    connect::{
        Connector,
        diagnostics::{ClusterStatus, fetch_report},
    },
    endpoint::{Endpoint, Identity},
    error::{CliError, CliResult},
    findings::{diagnose, worst_severity},
    inspect::status::summary_line,
    terminal::{print_line, print_text},
    view::{Member, Role, Shard},
};

/// The channel capacity for undelivered samples. Senders wait when it is full.
const CHANNEL_CAPACITY: usize = 64;

/// The default terminal size, used when there is no terminal.
const DEFAULT_SIZE: (u16, u16) = (80, 24);

/// Runs the command.
pub async fn run(args: &Top, connector: &Connector) -> CliResult {
    let connector = &connector.clone().with_client_name(TOP_CLIENT_NAME);
    // Fail early if the seed node is unreachable.
    let seed = fetch_report(&args.node, connector).await?;
    let mut monitor = Monitor::new(args, seed.identity(), connector);
    if args.once || args.output.json || !std::io::stdout().is_terminal() {
        return monitor.print_once(args).await;
    }
    let mut terminal = ratatui::try_init()
        .map_err(|error| CliError::aborted(format!("cannot initialize the terminal: {error}")))?;
    let result = monitor.run_interactive(&mut terminal).await;
    ratatui::restore();
    result
}

/// Builds the screen from the model. Returns `None` while no node responds.
fn build_screen(model: &Model) -> Option<Screen> {
    let status = model.cluster_status()?;
    let findings = diagnose(&status);
    let (big_keys, scanned_percent) = model.big_keys(&status);
    Some(Screen {
        summary: summary_line(&status, &findings),
        is_unhealthy: worst_severity(&findings).is_some(),
        totals: model.totals(),
        operations_history: model.operations_history.iter().copied().collect(),
        rows: model.rows(&status),
        hot_slots: model.hot_slots(&status),
        big_keys,
        prefixes: model.prefixes(),
        scanned_percent,
        scan_denial: model.scan_denial(),
        ..Screen::default()
    })
}

/// The sampling and scanning tasks, and the model that they feed.
struct Monitor {
    interval: std::time::Duration,
    connector: Connector,
    model: Model,
    tasks: JoinSet<()>,
    /// The expected identity and the sampling task of each address.
    samplers: BTreeMap<Address, (Identity, AbortHandle)>,
    /// The big key scan of each shard, by shard ID.
    scanners: BTreeMap<String, AbortHandle>,
    samples: (Sender<SampleResult>, Receiver<SampleResult>),
    scans: (Sender<ScanUpdate>, Receiver<ScanUpdate>),
}

impl Monitor {
    fn new(args: &Top, seed: Identity, connector: &Connector) -> Self {
        let mut monitor = Self {
            interval: args.interval,
            connector: connector.clone(),
            model: Model::default(),
            tasks: JoinSet::new(),
            samplers: BTreeMap::new(),
            scanners: BTreeMap::new(),
            samples: channel(CHANNEL_CAPACITY),
            scans: channel(CHANNEL_CAPACITY),
        };
        monitor.start_sampler(&args.node, seed);
        monitor
    }

    /// Starts sampling a node, and stops sampling an earlier member at the same address.
    fn start_sampler(&mut self, address: &Address, identity: Identity) {
        if self.samplers.get(address).is_some_and(|(known, _)| *known == identity) {
            return;
        }
        let node = Endpoint::member(address.clone(), identity.clone());
        let task = sample_loop(node, self.connector.clone(), self.interval, self.samples.0.clone());
        let task = self.tasks.spawn(task);
        if let Some((_, previous_task)) = self.samplers.insert(address.clone(), (identity, task)) {
            previous_task.abort();
            self.model.forget(address);
        }
    }

    /// Starts sampling new members, drops removed ones, and ensures that each shard has a scan
    /// running.
    fn sync_tasks(&mut self, status: &ClusterStatus) {
        let members: BTreeSet<&Address> =
            status.view.members().map(|member| &member.address).collect();
        status
            .view
            .members()
            .for_each(|member| self.start_sampler(&member.address, member.identity()));
        self.samplers.retain(|node, (_, task)| {
            let is_member = members.contains(node);
            if !is_member {
                task.abort();
                self.model.forget(node);
            }
            is_member
        });
        for shard in &status.view.shards {
            let is_scanning = self.scanners.get(&shard.id).is_some_and(|task| !task.is_finished());
            if let Some(node) = scan_target(shard, status).filter(|_| !is_scanning) {
                let (id, connector) = (shard.id.clone(), self.connector.clone());
                let scan = scan_loop(id.clone(), node, connector, self.scans.0.clone());
                let (shard, sender) = (id.clone(), self.scans.0.clone());
                // If the node fails, the scan is restarted on another member.
                let task = async move {
                    if let Some(error) = scan.await.err().filter(CliError::is_permission_denied) {
                        let denial = Some(error.to_string());
                        let _ = sender
                            .send((shard, BigKeyScan { denial, ..BigKeyScan::default() }))
                            .await;
                        std::future::pending::<()>().await;
                    }
                };
                self.scanners.insert(id, self.tasks.spawn(task));
            }
        }
    }

    fn on_sample(&mut self, sample: SampleResult) {
        self.model.record_sample(sample);
        if let Some(status) = self.model.cluster_status() {
            self.sync_tasks(&status);
        }
    }

    /// Waits for two samples from each node and prints one snapshot.
    async fn print_once(&mut self, args: &Top) -> CliResult {
        let deadline = Instant::now() + self.interval * 10;
        let mut seed_samples = 0;
        while seed_samples < 2 || !self.model.has_rates() {
            tokio::select! {
                Some(sample) = self.samples.1.recv() => {
                    seed_samples += usize::from(sample.0 == *args.node);
                    self.on_sample(sample);
                }
                Some(scan) = self.scans.1.recv() => self.model.record_scan(scan),
                () = tokio::time::sleep_until(deadline) => break,
            }
        }
        self.model.end_interval();
        let screen = build_screen(&self.model)
            .ok_or_else(|| CliError::unreachable("no node of the cluster is reachable"))?;
        if args.output.json {
            print_line(json!({
                "summary": screen.summary,
                "totals": screen.totals,
                "nodes": screen.rows,
                "hot_slots": screen.hot_slots,
                "big_keys": screen.big_keys,
                "prefixes": screen.prefixes,
                "keys_scanned_percent": screen.scanned_percent,
                "scan_error": screen.scan_denial,
            }));
        } else {
            // The nodes get about half of the lines.
            let height = DEFAULT_SIZE.1.max(10 + 2 * screen.rows.len() as u16);
            print_text(render_text(&screen, DEFAULT_SIZE.0, height));
        }
        Ok(())
    }

    async fn run_interactive(&mut self, terminal: &mut ratatui::DefaultTerminal) -> CliResult {
        let io_error =
            |error: std::io::Error| CliError::aborted(format!("terminal I/O failed: {error}"));
        let mut events = EventStream::new();
        let mut ticker = interval(self.interval);
        let mut screen = Screen { summary: "connecting to the nodes".into(), ..Screen::default() };
        loop {
            terminal.draw(|frame| frame.render_widget(&screen, frame.area())).map_err(io_error)?;
            tokio::select! {
                event = events.next() => match event {
                    Some(Ok(Event::Key(key))) if key.kind == KeyEventKind::Press => {
                        if !handle_key(&mut screen, key) {
                            return Ok(());
                        }
                    }
                    Some(Ok(_)) => {}
                    Some(Err(error)) => return Err(io_error(error)),
                    None => return Ok(()),
                },
                Some(sample) = self.samples.1.recv() => self.on_sample(sample),
                Some(scan) = self.scans.1.recv() => self.model.record_scan(scan),
                _ = ticker.tick() => {
                    self.model.end_interval();
                    if !screen.is_paused && let Some(latest) = build_screen(&self.model) {
                        let (order, scroll_offset) = (screen.order, screen.scroll_offset);
                        screen = Screen { order, scroll_offset, ..latest };
                    }
                }
            }
        }
    }
}

/// Handles a key press. Returns `false` to quit.
fn handle_key(screen: &mut Screen, key: KeyEvent) -> bool {
    match key.code {
        KeyCode::Char('q') | KeyCode::Esc => return false,
        KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return false,
        KeyCode::Char('p' | ' ') => screen.is_paused = !screen.is_paused,
        KeyCode::Char('s') => screen.order = screen.order.next(),
        KeyCode::Down => screen.scroll_offset = (screen.scroll_offset + 1).min(screen.rows.len()),
        KeyCode::Up => screen.scroll_offset = screen.scroll_offset.saturating_sub(1),
        _ => {}
    }
    true
}

/// Picks the node to scan: a reachable follower if there is one, to spare the leader.
fn scan_target(shard: &Shard, status: &ClusterStatus) -> Option<Endpoint> {
    let reachable = shard.members.iter().filter(|member| status.report(&member.id).is_some());
    reachable.max_by_key(|member| member.role == Role::Follower).map(Member::endpoint)
}
