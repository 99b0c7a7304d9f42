//! The memory of API requests and their responses, which share a budget that a node sets.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use hyper::body::Bytes;
use quoris_resp::Reply;
use tokio::io::{AsyncRead, ReadBuf};

/// A request of up to this size is never refused. The number of connections bounds their sum.
const SMALL_BYTES: usize = 64 << 10;

#[derive(Debug, thiserror::Error)]
#[error("the request or its reply is too large for the free memory of this node")]
pub(crate) struct OutOfMemory;

/// The sum of all reservations, in bytes.
#[derive(Default)]
pub(crate) struct Usage(Arc<AtomicUsize>);

impl Usage {
    /// Starts the reservation of a request, which may grow until all together have `budget_bytes`.
    pub(crate) fn reservation(&self, budget_bytes: usize) -> Arc<Reservation> {
        Arc::new(Reservation {
            total: Arc::clone(&self.0),
            bytes: AtomicUsize::new(0),
            budget_bytes,
        })
    }
}

/// The memory of one request. Only the admin thread uses it.
pub(crate) struct Reservation {
    total: Arc<AtomicUsize>,
    bytes: AtomicUsize,
    budget_bytes: usize,
}

impl Reservation {
    pub(crate) fn grow(&self, bytes: usize) -> Result<(), OutOfMemory> {
        let own = self.bytes.load(Relaxed) + bytes;
        if own > SMALL_BYTES && self.total.load(Relaxed) + bytes > self.budget_bytes {
            return Err(OutOfMemory);
        }
        self.resize(own);
        Ok(())
    }

    /// Starts another reservation within the same budget.
    pub(crate) fn sibling(&self) -> Arc<Self> {
        Usage(Arc::clone(&self.total)).reservation(self.budget_bytes)
    }

    /// Reserves only `body` from now on, until that has been sent.
    pub(crate) fn into_body(self: Arc<Self>, body: Vec<u8>) -> Bytes {
        self.resize(body.capacity());
        Bytes::from_owner(Body { bytes: body, _reservation: self })
    }

    fn resize(&self, bytes: usize) {
        self.total.fetch_add(bytes, Relaxed);
        self.total.fetch_sub(self.bytes.swap(bytes, Relaxed), Relaxed);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

struct Body {
    bytes: Vec<u8>,
    _reservation: Arc<Reservation>,
}

impl AsRef<[u8]> for Body {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Reads replies, and reserves the memory that they take in a growing buffer and once they are parsed.
pub(crate) struct ReplyReader<'a, R> {
    pub(crate) inner: R,
    pub(crate) reservation: &'a Reservation,
}

impl<R: AsyncRead + Unpin> AsyncRead for ReplyReader<'_, R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.inner).poll_read(cx, buffer))?;
        let received = &buffer.filled()[start..];
        // Every element has at least one line.
        let elements = received.split(|byte| *byte == b'\r').count();
        let result = self.reservation.grow(3 * received.len() + 2 * elements * size_of::<Reply>());
        Poll::Ready(result.map_err(io::Error::other))
    }
}

/// Serializes `value` into a buffer for which it first reserves the memory.
pub(crate) fn to_json(
    value: &impl serde::Serialize,
    reservation: &Reservation,
) -> Result<Vec<u8>, OutOfMemory> {
    let mut counter = Counter(0);
    serde_json::to_writer(&mut counter, value).expect("the value serializes to JSON");
    reservation.grow(counter.0)?;
    let mut json = Vec::with_capacity(counter.0);
    serde_json::to_writer(&mut json, value).expect("the value serializes to JSON");
    Ok(json)
}

struct Counter(usize);

impl io::Write for Counter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
