//! Compacts the metadata file by writing the live pairs to a new one.
//!
//! 1. The pairs are copied. Later changes are still appended to the old file, and are also queued
//!    for the new one.
//! 2. The new file is written under a temporary name and synced. The queued changes are then
//!    appended and synced until the queue is empty.
//! 3. The new file is renamed over the old one. Either file holds everything that has been reported
//!    as durable, because no flush completes until the directory is synced.
//!
//! Reads and writes are blocked only during the in-memory copy and the rename. A flush also waits
//! for the directory sync.

use std::collections::BTreeMap;
use std::io;
use std::mem;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};

use super::{Compaction, Inner, State, encode, encode_pairs};
use crate::disk::{OpenMode, parent};

/// Files smaller than this are not compacted.
pub(super) const FILE_BYTES_MIN: u64 = 64 * 1024;
/// Minimum ratio of file size to live bytes. Some values are hundreds of kilobytes and are replaced
/// as a whole, so a low ratio would trigger a compaction on nearly every change.
const GROWTH_FACTOR: u64 = 4;

/// Whether a compaction should start.
pub(super) fn is_due(state: &State) -> bool {
    state.compaction_backlog.is_none()
        && state.len >= state.compact_min_len
        && state.len >= GROWTH_FACTOR * state.live_bytes
}

/// Runs one compaction at a time. Waits for it when dropped, so that the file is not replaced after
/// the directory has been released.
pub(super) struct Compactor {
    mode: Compaction,
    running: Mutex<Option<JoinHandle<()>>>,
}

impl Compactor {
    pub(super) fn new(mode: Compaction) -> Compactor {
        Compactor { mode, running: Mutex::default() }
    }

    #[expect(clippy::disallowed_methods, reason = "the compaction thread is spawned here")]
    pub(super) fn run(&self, inner: &Arc<Inner>) {
        if self.mode == Compaction::Inline {
            return compact_file(inner);
        }
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        if running.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return;
        }
        let (inner, span) = (Arc::clone(inner), tracing::Span::current());
        let thread = thread::Builder::new().name("quoris-meta".to_owned());
        match thread.spawn(move || span.in_scope(|| compact_file(&inner))) {
            Ok(thread) => *running = Some(thread),
            Err(error) => tracing::warn!(%error, "failed to start the metadata compaction thread"),
        }
    }
}

impl Drop for Compactor {
    fn drop(&mut self) {
        let running = self.running.get_mut().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(thread) = running {
            // A panic in it has left the old file as it was.
            let _ = thread.join();
        }
    }
}

/// Compacts the file if that is due. After a failure, the next attempt waits until the file has
/// doubled.
fn compact_file(inner: &Inner) {
    let Some(pairs) = copy_pairs_if_due(inner) else { return };
    if let Err(error) = write_and_swap_file(inner, &pairs) {
        let path = inner.path.display();
        tracing::warn!(%path, %error, "failed to compact the metadata file");
        let mut state = inner.state();
        state.compaction_backlog = None;
        state.compact_min_len = 2 * state.len;
    }
}

fn copy_pairs_if_due(inner: &Inner) -> Option<BTreeMap<Vec<u8>, Vec<u8>>> {
    let mut state = inner.checked_state().ok()?;
    if !is_due(&state) {
        return None;
    }
    state.compaction_backlog = Some(Vec::new());
    Some(state.pairs.clone())
}

fn write_and_swap_file(inner: &Inner, pairs: &BTreeMap<Vec<u8>, Vec<u8>>) -> io::Result<()> {
    let temporary = inner.path.with_extension("tmp");
    let file = inner.disk.open(&temporary, OpenMode::Truncate)?;
    let mut bytes = encode_pairs(pairs);
    let mut len = 0;
    loop {
        file.write_all_at(&bytes, len)?;
        file.sync_data()?;
        len += bytes.len() as u64;

        let syncing = inner.syncing.lock().unwrap_or_else(PoisonError::into_inner);
        let mut state = inner.checked_state()?;
        let pending = mem::take(
            state.compaction_backlog.as_mut().expect("only this compaction clears the backlog"),
        );
        if pending.is_empty() {
            // After a failed rename it is unknown which file is current, so the store fails.
            let renamed = inner.disk.rename(&temporary, &inner.path);
            inner.record_failure(&mut state, "rename the new file", renamed)?;
            (state.file, state.len) = (Arc::from(file), len);
            (state.synced_count, state.compaction_backlog) = (state.change_count, None);
            state.compact_min_len = FILE_BYTES_MIN;
            drop(state);
            let synced = inner.disk.sync_dir(parent(&inner.path));
            return Ok(inner.record_failure(&mut inner.state(), "sync the directory", synced)?);
        }
        drop((state, syncing));
        bytes.clear();
        for change in pending {
            let offset = len + bytes.len() as u64;
            encode(&mut bytes, change.op, &change.key, &change.value, offset);
        }
    }
}
