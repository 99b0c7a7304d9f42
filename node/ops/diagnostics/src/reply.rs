//! Accessors for replies that work with both RESP2 and RESP3.

use quoris_resp::Reply;

/// Reads strings, arrays and maps. RESP2 encodes a map as an array of alternating keys and values.
pub trait ReplyExt {
    /// Returns a string reply as text, or an integer reply in decimal.
    fn text(&self) -> Option<String>;

    /// Returns the elements of an array, or an empty slice for any other reply.
    fn items(&self) -> &[Reply];

    /// The value of `name` in a map.
    fn field(&self, name: &str) -> Option<&Reply>;
}

impl ReplyExt for Reply {
    fn text(&self) -> Option<String> {
        let digits = || self.as_integer().map(|value| value.to_string());
        self.as_bytes().map(|bytes| String::from_utf8_lossy(bytes).into_owned()).or_else(digits)
    }

    fn items(&self) -> &[Reply] {
        self.as_slice().unwrap_or_default()
    }

    fn field(&self, name: &str) -> Option<&Reply> {
        if let Reply::Map(pairs) = self {
            return pairs
                .iter()
                .find(|(key, _)| key.as_str() == Some(name))
                .map(|(_, value)| value);
        }
        let mut pairs = self.items().chunks_exact(2);
        pairs.find(|pair| pair[0].as_str() == Some(name)).map(|pair| &pair[1])
    }
}
