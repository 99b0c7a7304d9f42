//! `cluster-cli top`: a live view of cluster activity.
//!
//! One task per node takes a sample in each interval, and one task per shard scans for big keys.
//! Their results are collected in a [`model`], and the screen is redrawn after each update or key
//! press.

mod latency;
mod model;
mod observe;
mod screen;
mod walk;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::IsTerminal,
};

use crossterm::event::{Event, EventStream, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use futures::StreamExt;
use serde_json::json;
use tokio::{
    sync::mpsc::{Receiver, Sender, channel},
    task::{AbortHandle, JoinSet},
    time::{Instant, interval},
};

use self::{
    model::Model,
    observe::{Told, observe},
    screen::{Screen, text},
    walk::{Found, walk},
};
use crate::{
    address::Address,
    args::Top,
    endpoint::{Endpoint, Identity},
    failure::{Failure, Outcome},
    findings::{judge, worst},
    output::{say, show},
    status::summary_of,
    survey::{Survey, report},
    view::{Member, Role, Shard},
};

/// The channel capacity for undelivered samples. Senders wait when it is full.
const BACKLOG: usize = 64;

/// The default terminal size, used when there is no terminal.
const SIZE: (u16, u16) = (80, 24);

/// Runs the command.
pub async fn run(args: &Top) -> Outcome {
    // Fail early if the seed node is unreachable.
    let seed = report(&args.node, args.access.password.as_deref()).await?;
    let mut watch = Watch::new(args, seed.identity());
    if args.once || args.output.json || !std::io::stdout().is_terminal() {
        return watch.look_once(args).await;
    }
    let mut terminal = ratatui::try_init()
        .map_err(|error| Failure::refused(format!("cannot initialize the terminal: {error}")))?;
    let outcome = watch.live(&mut terminal).await;
    ratatui::restore();
    outcome
}

/// Builds the screen from the model. Returns `None` while no node responds.
fn look(model: &Model) -> Option<Screen> {
    let survey = model.survey()?;
    let findings = judge(&survey);
    let (big_keys, looked_at) = model.big_keys(&survey);
    Some(Screen {
        summary: summary_of(&survey, &findings),
        is_ill: worst(&findings).is_some(),
        totals: model.totals(),
        history: model.history.iter().copied().collect(),
        rows: model.rows(&survey),
        hot_slots: model.hot_slots(&survey),
        big_keys,
        looked_at,
        ..Screen::default()
    })
}

/// The sampling and scanning tasks, and the model that they feed.
struct Watch {
    every: std::time::Duration,
    password: Option<String>,
    model: Model,
    tasks: JoinSet<()>,
    observed: BTreeMap<Address, (Identity, AbortHandle)>,
    walked: BTreeMap<String, AbortHandle>,
    told: (Sender<Told>, Receiver<Told>),
    walks: (Sender<Found>, Receiver<Found>),
}

impl Watch {
    fn new(args: &Top, seed: Identity) -> Self {
        let mut watch = Self {
            every: args.every,
            password: args.access.password.as_deref().map(str::to_owned),
            model: Model::default(),
            tasks: JoinSet::new(),
            observed: BTreeMap::new(),
            walked: BTreeMap::new(),
            told: channel(BACKLOG),
            walks: channel(BACKLOG),
        };
        watch.observe(&args.node, seed);
        watch
    }

    /// Starts sampling a node, and stops sampling an earlier member at the same address.
    fn observe(&mut self, address: &Address, identity: Identity) {
        if self.observed.get(address).is_some_and(|(known, _)| *known == identity) {
            return;
        }
        let node = Endpoint::member(address.clone(), identity.clone());
        let task = observe(node, self.password.clone(), self.every, self.told.0.clone());
        let task = self.tasks.spawn(task);
        if let Some((_, earlier)) = self.observed.insert(address.clone(), (identity, task)) {
            earlier.abort();
            self.model.forget(address);
        }
    }

    /// Starts sampling new members, drops removed ones, and ensures that each shard has a scan
    /// running.
    fn follow(&mut self, survey: &Survey) {
        let members: BTreeSet<&Address> =
            survey.view.members().map(|member| &member.address).collect();
        survey.view.members().for_each(|member| self.observe(&member.address, member.identity()));
        self.observed.retain(|node, (_, task)| {
            let stays = members.contains(node);
            if !stays {
                task.abort();
                self.model.forget(node);
            }
            stays
        });
        for shard in &survey.view.shards {
            let is_walked = self.walked.get(&shard.id).is_some_and(|task| !task.is_finished());
            if let Some(node) = quiet_member(shard, survey).filter(|_| !is_walked) {
                let (id, password) = (shard.id.clone(), self.password.clone());
                let walk = walk(id.clone(), node, password, self.walks.0.clone());
                // If the node fails, the scan is restarted on another member.
                let task = async move { drop(walk.await) };
                self.walked.insert(id, self.tasks.spawn(task));
            }
        }
    }

    fn take(&mut self, told: Told) {
        self.model.take(told);
        if let Some(survey) = self.model.survey() {
            self.follow(&survey);
        }
    }

    /// Waits for two samples from each node and prints one snapshot.
    async fn look_once(&mut self, args: &Top) -> Outcome {
        let deadline = Instant::now() + self.every * 10;
        let mut periods = 0;
        while periods < 2 || !self.model.is_settled() {
            tokio::select! {
                Some(told) = self.told.1.recv() => {
                    periods += usize::from(told.0 == *args.node);
                    self.take(told);
                }
                Some(walk) = self.walks.1.recv() => self.model.take_walk(walk),
                () = tokio::time::sleep_until(deadline) => break,
            }
        }
        self.model.advance();
        let screen = look(&self.model)
            .ok_or_else(|| Failure::unreachable("no node of the cluster is reachable"))?;
        if args.output.json {
            say(json!({
                "summary": screen.summary,
                "totals": screen.totals,
                "nodes": screen.rows,
                "hot_slots": screen.hot_slots,
                "big_keys": screen.big_keys,
                "keys_looked_at_percent": screen.looked_at,
            }));
        } else {
            let height = SIZE.1.max(16 + screen.rows.len() as u16);
            show(text(&screen, SIZE.0, height));
        }
        Ok(())
    }

    async fn live(&mut self, terminal: &mut ratatui::DefaultTerminal) -> Outcome {
        let broken =
            |error: std::io::Error| Failure::refused(format!("terminal I/O failed: {error}"));
        let mut events = EventStream::new();
        let mut periods = interval(self.every);
        let mut screen = Screen { summary: "connecting to the nodes".into(), ..Screen::default() };
        loop {
            terminal.draw(|frame| frame.render_widget(&screen, frame.area())).map_err(broken)?;
            tokio::select! {
                event = events.next() => match event {
                    Some(Ok(Event::Key(key))) if key.kind == KeyEventKind::Press => {
                        if !press(&mut screen, key) {
                            return Ok(());
                        }
                    }
                    Some(Ok(_)) => {}
                    Some(Err(error)) => return Err(broken(error)),
                    None => return Ok(()),
                },
                Some(told) = self.told.1.recv() => self.take(told),
                Some(walk) = self.walks.1.recv() => self.model.take_walk(walk),
                _ = periods.tick() => {
                    self.model.advance();
                    if !screen.is_paused && let Some(now) = look(&self.model) {
                        let (order, scrolled) = (screen.order, screen.scrolled);
                        screen = Screen { order, scrolled, ..now };
                    }
                }
            }
        }
    }
}

/// Handles a key press. Returns `false` to quit.
fn press(screen: &mut Screen, key: KeyEvent) -> bool {
    match key.code {
        KeyCode::Char('q') | KeyCode::Esc => return false,
        KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return false,
        KeyCode::Char('p' | ' ') => screen.is_paused = !screen.is_paused,
        KeyCode::Char('s') => screen.order = screen.order.next(),
        KeyCode::Down => screen.scrolled = (screen.scrolled + 1).min(screen.rows.len()),
        KeyCode::Up => screen.scrolled = screen.scrolled.saturating_sub(1),
        _ => {}
    }
    true
}

/// Picks the node to scan: a reachable follower if there is one, to spare the leader.
fn quiet_member(shard: &Shard, survey: &Survey) -> Option<Endpoint> {
    let answering = shard.members.iter().filter(|member| survey.report(&member.id).is_some());
    answering.max_by_key(|member| member.role == Role::Follower).map(Member::endpoint)
}
