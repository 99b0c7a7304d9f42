//! `MONITOR`: its receivers and its output format.
//!
//! The node that runs a command reports it. A monitor on the standalone port has a stream from every
//! other node. A notice marks the start and the end of each period without a stream. Notices have
//! the form of an `ECHO` command, because client libraries parse every line and some tools replay it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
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

/// The approximate size of the pieces in which a feed is sent.
const OUTPUT_BYTES: usize = 64 << 10;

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
    /// Each ends with a line feed. The first may be partly sent.
    lines: RefCell<VecDeque<Bytes>>,
    bytes: Cell<usize>,
    is_closed: Cell<bool>,
    changed: Notify,
}

impl Feed {
    /// Returns false, and closes the feed, if more than `bytes_max` are waiting. One line that is
    /// sent in fragments does not count.
    fn push(&self, line: &Bytes, bytes_max: usize) -> bool {
        let first_bytes = self.lines.borrow().front().map_or(0, Bytes::len);
        if self.bytes.get() - first_bytes > bytes_max {
            self.close();
            return false;
        }
        self.lines.borrow_mut().push_back(line.clone());
        self.bytes.update(|bytes| bytes + line.len());
        self.changed.notify_one();
        true
    }

    fn take_output(&self) -> Bytes {
        let (mut lines, mut output) = (self.lines.borrow_mut(), Vec::new());
        while output.len() < OUTPUT_BYTES
            && let Some(line) = lines.front_mut()
        {
            output.extend_from_slice(&line.split_to(line.len().min(OUTPUT_BYTES)));
            lines.pop_front_if(|line| line.is_empty());
        }
        self.bytes.update(|bytes| bytes - output.len());
        if !lines.is_empty() {
            self.changed.notify_one();
        }
        output.into()
    }

    fn close(&self) {
        self.lines.take();
        self.bytes.set(0);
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
        let nodes = cluster.view.awaited_peers();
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
            (!feed.is_closed.get()).then(|| (feed.take_output(), feed))
        });
        stream::iter([Bytes::new()]).chain(lines).boxed_local()
    }

    pub(crate) fn monitor_feed_bytes(&self) -> usize {
        let monitors = self.monitors.borrow();
        monitors.iter().filter_map(Monitor::feed).map(|it| it.bytes.get()).sum()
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
        let Some(line) = format_line(&self.clients, executed, source, self.clock.unix_us()) else {
            tracing::warn!("closing the monitors, because a command is too large to be shown");
            return self.close_monitors();
        };
        let bytes_max = self.clients.limits.buffers.pubsub_queue_bytes;
        self.retain_monitors(|monitor| match monitor {
            Monitor::Client { session, .. } => session.transport.close_state() == CloseState::Open,
            Monitor::Remote(feed) => feed.upgrade().is_some_and(|it| it.push(&line, bytes_max)),
        });
        for monitor in &*self.monitors.borrow() {
            if let Monitor::Client { session, .. } = monitor {
                push_line(&self.clients, session, &line);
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
            let mut partial = Vec::new();
            while let Some(output) = stream.next().await {
                for piece in output.split_inclusive(|byte| *byte == b'\n') {
                    if !clients.try_reserve(&mut partial, piece.len()) {
                        return clients.evict_for_oversized_reply(session, partial.len());
                    }
                    partial.extend_from_slice(piece);
                    if piece.ends_with(b"\n") {
                        push_line(clients, session, &std::mem::take(&mut partial));
                    }
                }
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

/// Sends a line that ends with a line feed as a status reply.
fn push_line(clients: &Clients, session: &Rc<Session>, line: &[u8]) {
    clients.push_encoded(session, &[b"+", &line[..line.len() - 1], b"\r\n"]);
}

/// Formats one line: time, database, client address, arguments and a line feed. Script calls show
/// `lua` as the address. Returns `None` if the line does not fit into memory.
fn format_line(
    clients: &Clients,
    executed: &ExecutedCommand<'_>,
    source: Source,
    now_us: u64,
) -> Option<Bytes> {
    let (time, db, args) = (format_time(now_us), executed.db, redacted(executed));
    let mut line = Vec::from(match source {
        Source::Client => format!("{time} [{db} {}]", executed.session.endpoint.peer),
        Source::Script => format!("{time} [{db} lua]"),
    });
    let quoted_len = |arg: &[u8]| arg.iter().map(|byte| escape(*byte).1).sum::<usize>() + 3;
    let bytes = args.iter().map(|arg| quoted_len(arg)).sum::<usize>() + 1;
    clients.try_reserve(&mut line, bytes).then(|| {
        args.iter().for_each(|arg| quote(arg, &mut line));
        line.push(b'\n');
        line.into()
    })
}

/// Appends a space and `bytes` in double quotes.
fn quote(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(b" \"");
    for (escaped, len) in bytes.iter().map(|byte| escape(*byte)) {
        out.extend_from_slice(&escaped[..len]);
    }
    out.push(b'"');
}

/// Returns the printable form of a byte, and its length.
#[inline]
pub fn escape(byte: u8) -> ([u8; 4], usize) {
    let hex = |digit: u8| b"0123456789abcdef"[usize::from(digit)];
    let letter = match byte {
        b'"' | b'\\' => byte,
        b'\n' => b'n',
        b'\r' => b'r',
        b'\t' => b't',
        0x07 => b'a',
        0x08 => b'b',
        b' '..=b'~' => return ([byte, 0, 0, 0], 1),
        _ => return ([b'\\', b'x', hex(byte >> 4), hex(byte & 15)], 4),
    };
    ([b'\\', letter, 0, 0], 2)
}

#[cfg(test)]
mod tests {
    #[test]
    fn quoting_matches_redis() {
        let mut out = Vec::new();
        super::quote("x\x01\n\"\\ü\t\x07\x08\r~\x7f".as_bytes(), &mut out);
        assert_eq!(out, br#" "x\x01\n\"\\\xc3\xbc\t\a\b\r~\x7f""#);
    }
}
