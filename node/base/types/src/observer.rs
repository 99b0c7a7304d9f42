//! The client names of *observers*: tools that display a node's statistics.
//!
//! Their polls are left out of those statistics. Any client can take such a name, so it must not hide
//! other commands, or affect permissions or logs.

pub const DASHBOARD_CLIENT_NAME: &str = "quoris-dashboard";
pub const TOP_CLIENT_NAME: &str = "quoris-top";

#[inline]
pub fn is_observer(client_name: &[u8]) -> bool {
    client_name == DASHBOARD_CLIENT_NAME.as_bytes() || client_name == TOP_CLIENT_NAME.as_bytes()
}
