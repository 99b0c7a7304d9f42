//! Writing, storing, streaming and loading the snapshots of a group.

pub(crate) mod load_progress;
pub(crate) mod status;
pub(crate) mod store;
pub(crate) mod stream;
