//! The engine's part in slot migration: slot states, export and import.
//!
//! ```text
//! source   Served ──── SEAL ──▶ Sealed ──── DROP ──▶ Dropped
//!             ▲                    │
//!             └────── SERVE ───────┘   the migration was canceled
//!
//! target   Served, empty ─┐
//!          Dropped ───────┴─ STAGE ──▶ Staged ──── SERVE ──▶ Served
//!                                        │
//!                                        └─ DROP ──▶ Dropped   the migration was canceled
//! ```
//!
//! With standby sites, the source passes from `Sealed` through `Retained` (`RETAIN`) to `Dropped`.
//! The keyspace treats a retained slot as a staged one.
//!
//! A shard's own log decides which slots it serves. `quoris.slots` changes the [`SlotState`]s,
//! which are replicated state, and a command with a key in an unserved slot is rejected at apply
//! time on every replica. `Served` does not imply ownership, which the topology decides before a
//! request is routed here. It only means that the log does not forbid access, and every slot is
//! `Served` until it is migrated.
//!
//! A migration sends values, not commands. The source shard's leader iterates over the slots
//! ([`Engine::export`]), then resends the keys modified in the meantime until few remain. It then
//! seals the slots and sends the rest. The data is split into migration chunks ([`chunk`]), which
//! the target shard's leader appends to its own log as `quoris.import`. The target stores the keys
//! in their slots, but staged slots are invisible: key iteration for clients, expiration and
//! `FLUSHALL` all skip them.
//!
//! Each state records the [`MigrationAttempt`] that set it. An interrupted job restarts with a new
//! attempt, and late messages from an earlier attempt are rejected.
//!
//! [`Engine::export`]: crate::Engine::export

pub mod chunk;
mod import;
mod states;

pub use import::chunk_has_longer_element;
pub(crate) use import::import;
pub use quoris_types::SlotSet;
pub(crate) use states::UnservedSlots;
pub use states::{MigrationAttempt, SlotChange, SlotState, SlotStates};
