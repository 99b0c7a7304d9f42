//! The whole state as bytes, and back.
//!
//! ```text
//! "REDIS0010"
//! 0xFA name value        the state beside the keys: hash seed, last stamp, settings, scripts
//! 0xF5 source            a library of functions
//! 0xFE number            the entries that follow are in this database
//! 0xFB keys expiring     how many there are in it, about
//! [0xFC ms u64] [0xF1] type key value
//! …
//! 0xFF, CRC-64 of everything before
//! ```
//!
//! It is an RDB file (see [`crate::rdb`]), so that other tools can read a backup. Neither side of it
//! needs all of it at once: [`Engine::begin_snapshot`] fixes the moment, and
//! [`Engine::write_snapshot`] writes some of it whenever there is time, while entries are applied;
//! [`Loader`] takes it in pieces, and may do so on another thread. The order of the keys means
//! nothing: what changes early is written early.

mod check;
mod read;
mod skipped;
mod unpack;
mod write;

pub use check::Checker;
pub use read::Loader;
pub use skipped::Skipped;
pub use unpack::Unpacker;
pub(crate) use write::{Writing, save_entry};

const HASH_SEED: &str = "quoris-hash-seed";
const LAST_NOW: &str = "quoris-last-now-ms";
const LAST_SEED: &str = "quoris-last-seed";
const LAST_VERSION: &str = "quoris-last-engine-version";
const CHARGED: &str = "quoris-charged-bytes";
const SETTING: &str = "quoris-setting-";
const SLOTS: &str = "quoris-slots";
const FEED: &str = "quoris-feed";
