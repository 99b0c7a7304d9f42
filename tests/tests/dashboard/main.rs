//! Dashboard tests: API access control, and the page in a real browser.

mod door;
mod page;
