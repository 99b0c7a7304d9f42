//! Output, progress reports, prompts and man pages.

mod confirm;
pub mod man_pages;
mod output;
mod progress;

pub use self::confirm::confirm;
pub use self::output::{eprint_line, print_line, print_text, try_print_line};
pub use self::progress::Progress;
