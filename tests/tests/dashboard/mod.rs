//! Dashboard tests: API access control, and the page in a real browser.

mod api;
mod page;
