//! Converts arguments to text of bounded size.

use alloc::borrow::Cow;
use alloc::string::String;

const EXCERPT_BYTES_MAX: usize = 1024;

/// Returns the first 1,024 bytes of `arg` as text, for an error message or to parse a short name.
///
/// Invalid UTF-8 is replaced, which can triple its size, so a whole argument must not be converted.
pub fn excerpt(arg: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&arg[..arg.len().min(EXCERPT_BYTES_MAX)])
}
