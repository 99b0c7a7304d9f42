//! The output format of `MONITOR`.

use std::fmt::Write as _;

use super::redact::redacted;
use super::{ExecutedCommand, Source};

/// Formats one line: time, database, client address and arguments. Script calls show `lua` as the
/// address.
pub(crate) fn format_line(executed: &ExecutedCommand<'_>, source: Source, now_us: u64) -> String {
    let mut line = String::new();
    let (seconds, micros) = (now_us / 1_000_000, now_us % 1_000_000);
    let _ = write!(line, "{seconds}.{micros:06} [{} ", executed.db);
    let _ = match source {
        Source::Client => write!(line, "{}]", executed.session.endpoint.peer),
        Source::Script => write!(line, "lua]"),
    };
    for arg in redacted(&executed.args) {
        line.push(' ');
        quote(arg, &mut line);
    }
    line
}

/// Appends `bytes` in double quotes, escaping non-printable characters.
pub fn quote(bytes: &[u8], out: &mut String) {
    out.push('"');
    for &byte in bytes {
        match byte {
            b'"' | b'\\' => out.extend(['\\', byte as char]),
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\t' => out.push_str("\\t"),
            0x07 => out.push_str("\\a"),
            0x08 => out.push_str("\\b"),
            b' '..=b'~' => out.push(byte as char),
            _ => {
                let _ = write!(out, "\\x{byte:02x}");
            }
        }
    }
    out.push('"');
}

#[cfg(test)]
mod tests {
    #[test]
    fn quoting_matches_redis() {
        let mut out = String::new();
        super::quote("x\x01\n\"\\ü\t\x07\x08\r~\x7f".as_bytes(), &mut out);
        assert_eq!(out, r#""x\x01\n\"\\\xc3\xbc\t\a\b\r~\x7f""#);
    }
}
