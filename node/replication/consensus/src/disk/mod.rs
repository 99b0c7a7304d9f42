//! Detection and handling of disks that fail or hang.

pub(crate) mod fault;
pub(crate) mod health;
