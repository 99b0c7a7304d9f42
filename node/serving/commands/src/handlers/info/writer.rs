//! The text format of `INFO`.

use std::fmt::{self, Display, Write as _};

/// Builds the text of `INFO`. Names and values can come from clients, so characters that would end
/// them are replaced with `_`, as in Redis's `getSafeInfoString`.
#[derive(Default)]
pub(super) struct InfoWriter(String);

impl InfoWriter {
    pub(super) fn begin_section(&mut self, title: &'static str) {
        let separator = if self.0.is_empty() { "" } else { "\r\n" };
        let _ = write!(self.0, "{separator}# {title}\r\n");
    }

    /// Appends the line `name:value`.
    pub(super) fn field(&mut self, name: impl Display, value: impl Display) {
        let _ = write!(Sanitized { out: &mut self.0, is_name: true }, "{name}");
        self.0.push(':');
        let _ = write!(Sanitized { out: &mut self.0, is_name: false }, "{value}");
        self.0.push_str("\r\n");
    }

    pub(super) fn finish(self) -> String {
        self.0
    }
}

struct Sanitized<'a> {
    out: &'a mut String,
    is_name: bool,
}

impl fmt::Write for Sanitized<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let is_name = self.is_name;
        let is_reserved =
            |byte| matches!(byte, b'\r' | b'\n') || is_name && matches!(byte, b'#' | b':');
        if text.bytes().any(is_reserved) {
            let replace = |it| if u8::try_from(it).is_ok_and(is_reserved) { '_' } else { it };
            self.out.extend(text.chars().map(replace));
        } else {
            self.out.push_str(text);
        }
        Ok(())
    }
}
