//! Commands that report on a running cluster: `status`, `check`, `doctor`, `top` and `ping`.

pub mod check;
pub mod ping;
mod slot_map;
pub mod status;
pub mod top;
