//! Dashboard tests: API access control, and the page in a real browser.

mod api;
mod console_api;
mod data_pages;
mod page;
