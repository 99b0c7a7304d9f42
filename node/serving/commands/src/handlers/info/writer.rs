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
        let _ = write!(Sanitized { out: &mut self.0, reserved: "#:\r\n" }, "{name}");
        self.0.push(':');
        let _ = write!(Sanitized { out: &mut self.0, reserved: "\r\n" }, "{value}");
        self.0.push_str("\r\n");
    }

    pub(super) fn finish(self) -> String {
        self.0
    }
}

struct Sanitized<'a> {
    out: &'a mut String,
    reserved: &'static str,
}

impl fmt::Write for Sanitized<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.out.extend(text.chars().map(|it| if self.reserved.contains(it) { '_' } else { it }));
        Ok(())
    }
}
