//! The leader's side of the forwarding protocol, driven by a scripted gateway.

use futures::channel::mpsc;
use futures::stream::{self, LocalBoxStream, StreamExt as _};
use quoris_commands::Server;
use quoris_proto::forwarding as wire;
use quoris_proto::forwarding::{gateway_message, leader_message};

use crate::support::with_node;

/// A stream of session 5.
struct Stream {
    requests: mpsc::UnboundedSender<wire::GatewayFrame>,
    messages: LocalBoxStream<'static, leader_message::Body>,
}

impl Stream {
    /// `outstanding` are the clients whose request 1 has no response.
    fn open(server: &Server, (previous_epoch, epoch): (u64, u64), outstanding: &[u64]) -> Stream {
        let outstanding =
            outstanding.iter().map(|client| wire::RequestId { client: *client, number: 1 });
        let open = wire::Open {
            session: 5,
            epoch,
            previous_epoch,
            outstanding: outstanding.collect(),
            ..wire::Open::default()
        };
        let (requests, frames) = mpsc::unbounded();
        let frames = server.gateway.forwarding_handler().accept(open, frames.boxed_local());
        let messages = frames.flat_map(|frame| stream::iter(frame.messages));
        let messages = messages.map(|message| message.body.expect("a message has a body"));
        // A probe can precede any other message.
        let probe_replies = requests.clone();
        let messages = messages.filter(move |body| {
            let is_probe = matches!(body, leader_message::Body::Probe(_));
            if is_probe {
                let body = Some(gateway_message::Body::Probe(wire::Probe {}));
                let messages = vec![wire::GatewayMessage { client: 0, body }];
                let _ = probe_replies.unbounded_send(wire::GatewayFrame {
                    open: None,
                    flow: None,
                    messages,
                });
            }
            std::future::ready(!is_probe)
        });
        let messages = messages
            .take_while(|body| std::future::ready(!matches!(body, leader_message::Body::Ended(_))));
        Stream { requests, messages: messages.boxed_local() }
    }

    async fn opened(&mut self) -> wire::Opened {
        match self.messages.next().await {
            Some(leader_message::Body::Opened(opened)) => opened,
            other => panic!("expected `Opened`, got {other:?}"),
        }
    }

    /// Sends request 1 of `client`.
    fn send(&self, client: u64, commands: &'static str) {
        let request = wire::Request {
            number: 1,
            commands: commands.into(),
            may_block: commands.starts_with("BLPOP"),
            ..wire::Request::default()
        };
        let bodies = [
            gateway_message::Body::Settings(wire::Settings::default()),
            gateway_message::Body::Request(request),
        ];
        let messages = bodies.map(|body| wire::GatewayMessage { client, body: Some(body) });
        // The stream may have been closed.
        let _ = self.requests.unbounded_send(wire::GatewayFrame {
            open: None,
            flow: None,
            messages: messages.into(),
        });
    }

    async fn call(&mut self, client: u64, commands: &'static str) -> String {
        self.send(client, commands);
        match self.messages.next().await {
            Some(leader_message::Body::Response(it)) => {
                String::from_utf8_lossy(&it.replies).into_owned()
            }
            other => panic!("expected a response, got {other:?}"),
        }
    }
}

async fn first_stream(server: &Server) -> Stream {
    while !server.gateway.service.accepts_writes() {
        tokio::task::yield_now().await;
    }
    let mut stream = Stream::open(server, (0, 1), &[]);
    assert_eq!(wire::Opened { term: 0, ..stream.opened().await }, wire::Opened::default());
    stream
}

#[test]
fn new_epoch_fences_the_previous_stream() {
    with_node(&[], async |server| {
        let mut old = first_stream(&server).await;
        old.send(1, "BLPOP list 0\r\n");
        let message = old.messages.next().await;
        assert!(matches!(message, Some(leader_message::Body::Blocked(_))), "{message:?}");
        let mut new = Stream::open(&server, (1, 2), &[1, 2]);
        assert_eq!(new.opened().await.executed, []);
        old.send(2, "INCR late\r\n");
        assert_eq!(new.call(3, "RPUSH list job\r\n").await, ":1\r\n");
        assert_eq!(new.call(4, "LLEN list\r\nEXISTS late\r\n").await, ":1\r\n:0\r\n");
        assert_eq!(old.messages.next().await, None);
    });
}

#[test]
fn delayed_open_does_not_discard_records() {
    with_node(&[], async |server| {
        drop(first_stream(&server).await);
        let mut current = Stream::open(&server, (1, 3), &[]);
        current.opened().await;
        assert_eq!(current.call(1, "INCR a\r\n").await, ":1\r\n");
        assert_eq!(Stream::open(&server, (1, 2), &[]).messages.next().await, None);
        assert_eq!(current.call(2, "GET a\r\n").await, "$1\r\n1\r\n");
        drop(current);
        while server.gateway.clients.proxy_count() > 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(Stream::open(&server, (1, 2), &[]).messages.next().await, None);
        let executed = Stream::open(&server, (3, 4), &[1]).opened().await.executed;
        assert_eq!(executed[0].replies.as_deref(), Some(&b":1\r\n"[..]));
    });
}

#[test]
fn session_that_lacks_an_epoch_of_its_gateway_is_expired() {
    with_node(&[], async |server| {
        drop(first_stream(&server).await);
        assert!(Stream::open(&server, (2, 3), &[1]).opened().await.is_expired);
    });
}

#[test]
fn request_ends_before_a_write_that_follows_an_unlogged_reply() {
    with_node(&[], async |server| {
        let mut stream = first_stream(&server).await;
        assert_eq!(stream.call(1, "EXISTS a\r\nINCR a\r\n").await, ":0\r\n");
        assert_eq!(stream.call(2, "EXISTS a\r\nMULTI\r\nINCR a\r\nEXEC\r\n").await, ":0\r\n");
        assert_eq!(
            stream.call(3, "INCR a\r\nEXISTS a\r\nINCR a\r\nEXISTS a\r\n").await,
            ":1\r\n:1\r\n:2\r\n:1\r\n"
        );
        let executed = Stream::open(&server, (1, 2), &[1, 2, 3]).opened().await.executed;
        assert_eq!(executed.iter().map(|it| it.command_count).collect::<Vec<_>>(), [3]);
    });
}
