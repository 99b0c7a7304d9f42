//! The figures that a node reports. [`crate::observe`] has the instruments that inspect commands.

pub mod process;
pub(crate) mod stats;
pub mod trace;
