//! `MONITOR`: its receivers and its output format.
//!
//! The node that runs a command reports it. A monitor on the standalone port has a stream from every
//! other node. A notice marks the start and the end of each period without a stream. Notices have
//! the form of an `ECHO` command, because client libraries parse every line and some tools replay it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::{self, FuturesUnordered, StreamExt as _};
use quoris_bus::OutputStream;
use quoris_cluster::Cluster;
use quoris_env::Clock;
use quoris_proto::gateway as wire;
use quoris_topology::NodeId;
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use super::redact::redacted;
use super::{ExecutedCommand, Instruments, Source};
use crate::clients::Clients;
use crate::net::remote;
use crate::session::{CloseState, Session};

const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// A receiver of this node's commands.
pub(super) enum Monitor {
    Client {
        session: Rc<Session>,
        /// Dropping it ends the client's streams from other nodes.
        _guard: Option<oneshot::Sender<()>>,
    },
    /// A client of another node.
    Remote(Weak<Feed>),
}

impl Monitor {
    fn is(&self, client: &Session) -> bool {
        matches!(self, Monitor::Client { session, .. } if session.id == client.id)
    }

    fn feed(&self) -> Option<Rc<Feed>> {
        if let Monitor::Remote(feed) = self { feed.upgrade() } else { None }
    }
}

/// The lines that have yet to be sent to another node.
#[derive(Default)]
pub(super) struct Feed {
    lines: RefCell<String>,
    is_closed: Cell<bool>,
    changed: Notify,
}

impl Feed {
    /// Returns false, and closes the feed, if more than `bytes_max` are waiting.
    fn push(&self, line: &str, bytes_max: usize) -> bool {
        if self.lines.borrow().len() > bytes_max {
            self.close();
            return false;
        }
        self.lines.borrow_mut().extend([line, "\n"]);
        self.changed.notify_one();
        true
    }

    fn close(&self) {
        self.lines.take();
        self.is_closed.set(true);
        self.changed.notify_one();
    }
}

impl Instruments {
    /// Whether this client is in `MONITOR` mode.
    pub fn is_monitor(&self, session: &Session) -> bool {
        self.is_monitored() && self.monitors.borrow().iter().any(|monitor| monitor.is(session))
    }

    /// Shows the commands of this node to a client that is not a monitor yet.
    pub fn add_monitor(&self, session: &Rc<Session>) {
        self.push_monitor(Monitor::Client { session: Rc::clone(session), _guard: None });
    }

    /// Like [`Instruments::add_monitor`], for the commands of all nodes. Returns the task that relays
    /// those of the others.
    pub async fn add_cluster_monitor(
        &self,
        cluster: Rc<Cluster>,
        session: Rc<Session>,
    ) -> impl Future<Output = ()> + use<> {
        let nodes = cluster.view.peer_ids();
        // The client is waiting for its reply. `relay` adds the nodes that take longer.
        let limit = cluster.peers.timing().rpc_timeout();
        let results = join_all(nodes.iter().map(|it| timeout(limit, open(&cluster, *it)))).await;
        let mut streams: BTreeMap<_, _> = nodes.into_iter().zip(results).collect();
        let (guard, mut removed) = oneshot::channel();
        self.push_monitor(Monitor::Client { session: Rc::clone(&session), _guard: Some(guard) });
        let (clients, clock) = (Rc::clone(&self.clients), Rc::clone(&self.clock));
        async move {
            let (mut known, mut relays) = (BTreeSet::new(), FuturesUnordered::new());
            let mut changes = cluster.view.changes();
            loop {
                for node in cluster.view.peer_ids().into_iter().filter(|it| known.insert(*it)) {
                    let stream = streams.remove(&node).and_then(Result::ok).flatten();
                    relays.push(relay(&cluster, &clients, &*clock, &session, node, stream));
                }
                tokio::select! {
                    biased;
                    _ = &mut removed => return,
                    Ok(()) = changes.changed() => {}
                    Some(()) = relays.next() => {}
                }
            }
        }
    }

    /// Returns this node's commands for a monitor on another node.
    pub(crate) fn open_monitor_feed(&self) -> OutputStream {
        let feed = Rc::new(Feed::default());
        self.push_monitor(Monitor::Remote(Rc::downgrade(&feed)));
        let lines = stream::unfold(feed, async |feed| {
            feed.changed.notified().await;
            (!feed.is_closed.get()).then(|| (Bytes::from(feed.lines.take()), feed))
        });
        stream::iter([Bytes::new()]).chain(lines).boxed_local()
    }

    pub(crate) fn monitor_feed_bytes(&self) -> usize {
        let monitors = self.monitors.borrow();
        monitors.iter().filter_map(Monitor::feed).map(|it| it.lines.borrow().capacity()).sum()
    }

    pub fn remove_monitor(&self, session: &Session) {
        self.retain_monitors(|monitor| !monitor.is(session));
    }

    /// Disconnects all monitors and ends all feeds, which could not be shown every command.
    pub(crate) fn close_monitors(&self) {
        self.retain_monitors(|monitor| {
            if let Monitor::Client { session, .. } = monitor {
                session.transport.kill();
            }
            monitor.feed().inspect(|feed| feed.close());
            false
        });
    }

    pub(super) fn show_to_monitors(&self, executed: &ExecutedCommand<'_>, source: Source) {
        let line = format_line(executed, source, self.clock.unix_us());
        let bytes_max = self.clients.limits.buffers.pubsub_queue_bytes;
        self.retain_monitors(|monitor| match monitor {
            Monitor::Client { session, .. } => session.transport.close_state() == CloseState::Open,
            Monitor::Remote(feed) => feed.upgrade().is_some_and(|it| it.push(&line, bytes_max)),
        });
        for monitor in &*self.monitors.borrow() {
            if let Monitor::Client { session, .. } = monitor {
                self.clients.push(session, |reply| reply.simple(&line));
            }
        }
    }

    fn push_monitor(&self, monitor: Monitor) {
        if let Monitor::Client { session, .. } = &monitor {
            // The ACL check denies monitors the keyspace.
            session.auth.restrict();
        }
        self.retain_monitors(|it| matches!(it, Monitor::Client { .. }) || it.feed().is_some());
        self.monitors.borrow_mut().push(monitor);
        self.is_monitored.set(true);
    }

    fn retain_monitors(&self, keep: impl Fn(&Monitor) -> bool) {
        let mut monitors = self.monitors.borrow_mut();
        monitors.retain(keep);
        self.is_monitored.set(!monitors.is_empty());
    }
}

async fn open(cluster: &Cluster, node: NodeId) -> Option<OutputStream> {
    let body = wire::request::Body::Monitor(wire::Monitor {});
    remote::call(cluster, node, body).await.ok().map(|(_, stream)| stream)
}

/// Shows the commands of `node` to a monitor, for as long as that node is a member.
async fn relay(
    cluster: &Cluster,
    clients: &Clients,
    clock: &dyn Clock,
    session: &Rc<Session>,
    node: NodeId,
    mut stream: Option<OutputStream>,
) {
    let is_member = || cluster.view.topology().node(node).is_some();
    let notify = |state: &str| {
        if is_member() {
            let (time, address) = (format_time(clock.unix_us()), remote::address_of(cluster, node));
            let line = format!(r#"{time} [0 {address}] "ECHO" "quoris: this node is {state}""#);
            clients.push(session, |reply| reply.simple(&line));
        }
    };
    loop {
        if let Some(mut stream) = stream.take() {
            while let Some(lines) = stream.next().await {
                let lines = String::from_utf8_lossy(&lines);
                clients.push(session, |reply| lines.lines().for_each(|line| reply.simple(line)));
            }
        }
        notify("not monitored");
        while stream.is_none() {
            sleep(RECONNECT_DELAY).await;
            if !is_member() {
                return;
            }
            stream = open(cluster, node).await;
        }
        notify("now monitored");
    }
}

fn format_time(unix_us: u64) -> String {
    format!("{}.{:06}", unix_us / 1_000_000, unix_us % 1_000_000)
}

/// Formats one line: time, database, client address and arguments. Script calls show `lua` as the
/// address.
pub(crate) fn format_line(executed: &ExecutedCommand<'_>, source: Source, now_us: u64) -> String {
    let mut line = format_time(now_us);
    let _ = write!(line, " [{} ", executed.db);
    let _ = match source {
        Source::Client => write!(line, "{}]", executed.session.endpoint.peer),
        Source::Script => write!(line, "lua]"),
    };
    for arg in redacted(executed) {
        line.push(' ');
        quote(arg, &mut line);
    }
    line
}

/// Appends `bytes` in double quotes, escaping non-printable characters.
pub fn quote(bytes: &[u8], out: &mut String) {
    out.push('"');
    for &byte in bytes {
        match byte {
            b'"' | b'\\' => out.extend(['\\', byte as char]),
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\t' => out.push_str("\\t"),
            0x07 => out.push_str("\\a"),
            0x08 => out.push_str("\\b"),
            b' '..=b'~' => out.push(byte as char),
            _ => {
                let _ = write!(out, "\\x{byte:02x}");
            }
        }
    }
    out.push('"');
}

#[cfg(test)]
mod tests {
    #[test]
    fn quoting_matches_redis() {
        let mut out = String::new();
        super::quote("x\x01\n\"\\ü\t\x07\x08\r~\x7f".as_bytes(), &mut out);
        assert_eq!(out, r#""x\x01\n\"\\\xc3\xbc\t\a\b\r~\x7f""#);
    }
}
