//! Input that was read from the socket while the connection could not run commands.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use quoris_types::size_class;

use super::READ_BUFFER_BYTES;

/// An extension of the socket's receive buffer. It returns its input in chunks no larger than one
/// read, so a long pipeline is dispatched in bounded steps, and its memory is freed as it runs.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    chunks: RefCell<VecDeque<Vec<u8>>>,
    bytes: Cell<usize>,
    allocated_bytes: Cell<usize>,
    has_ended: Cell<bool>,
}

impl ReadAhead {
    pub(crate) fn push(&self, input: &[u8]) {
        let mut chunks = self.chunks.borrow_mut();
        let has_room = |last: &mut Vec<u8>| last.len() + input.len() <= READ_BUFFER_BYTES;
        let mut chunk = chunks.pop_back_if(has_room).unwrap_or_default();
        let previous = chunk.capacity();
        chunk.reserve_exact(size_class(chunk.len() + input.len()) - chunk.len());
        chunk.extend_from_slice(input);
        self.bytes.update(|bytes| bytes + input.len());
        self.allocated_bytes.update(|bytes| bytes + chunk.capacity() - previous);
        chunks.push_back(chunk);
    }

    pub(crate) fn pop(&self) -> Option<Vec<u8>> {
        let chunk = self.chunks.borrow_mut().pop_front()?;
        self.bytes.update(|bytes| bytes - chunk.len());
        self.allocated_bytes.update(|bytes| bytes - chunk.capacity());
        if self.bytes() == 0 {
            self.clear();
        }
        Some(chunk)
    }

    pub(crate) fn clear(&self) {
        self.chunks.take();
        self.bytes.set(0);
        self.allocated_bytes.set(0);
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.get()
    }

    pub(crate) fn allocated_bytes(&self) -> usize {
        self.allocated_bytes.get()
    }

    /// Records that the client has closed its side, or that the socket has failed.
    pub(crate) fn end(&self) {
        self.has_ended.set(true);
    }

    /// Whether no input follows what is buffered.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.get()
    }
}
