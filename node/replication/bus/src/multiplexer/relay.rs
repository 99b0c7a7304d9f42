//! Passes a message body from a node thread to an I/O thread.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::FutureExt as _;
use http_body_util::BodyExt as _;
use hyper::body::Frame;
use tokio::sync::mpsc;
use tonic::Status;
use tonic::body::Body;

/// Room for a unary message, its trailers and the end of the body.
const FRAMES_MAX: usize = 3;

/// `None` is the end of the body.
type NextFrame = Option<Result<Frame<Bytes>, Status>>;

/// Returns a body with the frames of `source` that any thread may poll, and a future that polls
/// `source` and must run on the calling thread. Dropping the future early resets the stream.
pub(crate) fn relay(mut source: Body) -> (Body, impl Future<Output = ()>) {
    let (sender, receiver) = mpsc::channel(FRAMES_MAX);
    // Frames that are ready now leave in the same packet as the headers.
    let mut has_ended = false;
    while !has_ended
        && let Ok(permit) = sender.try_reserve()
        && let Some(frame) = source.frame().now_or_never()
    {
        has_ended = !matches!(frame, Some(Ok(_)));
        permit.send(frame);
    }
    // gRPC reports an error in headers that end the stream.
    let is_empty = has_ended && receiver.len() == 1;
    let forward = async move {
        while !has_ended && let Ok(permit) = sender.reserve().await {
            let frame = tokio::select! {
                biased;
                frame = source.frame() => frame,
                () = sender.closed() => return,
            };
            has_ended = !matches!(frame, Some(Ok(_)));
            permit.send(frame);
        }
    };
    (if is_empty { Body::empty() } else { Body::new(RelayedBody(receiver)) }, forward)
}

struct RelayedBody(mpsc::Receiver<NextFrame>);

impl hyper::body::Body for RelayedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<NextFrame> {
        let aborted = || Some(Err(Status::unavailable("the call was aborted")));
        self.0.poll_recv(cx).map(|frame| frame.unwrap_or_else(aborted))
    }
}
