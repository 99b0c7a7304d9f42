//! Output, progress reports, prompts and man pages.

pub mod confirm;
pub mod man_pages;
pub mod output;
pub mod progress;
