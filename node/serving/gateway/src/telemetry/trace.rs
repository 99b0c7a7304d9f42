//! The traces that a node exports, and the W3C trace context that clients can set.

/// The client's span that its commands are children of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceParent {
    /// The trace ID.
    pub trace_id: [u8; 16],
    /// The span ID.
    pub span_id: [u8; 8],
}

/// The trace of one command. Times are in nanoseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trace {
    /// The parent span, if the client set one.
    pub parent: Option<TraceParent>,
    /// `get`, or `config|get`.
    pub command: String,
    /// The selected database.
    pub db: u16,
    /// The node's client port.
    pub port: u16,
    /// The index of its log entry, and the number of commands in that entry.
    pub entry: Option<(u64, usize)>,
    /// Start and end.
    pub time_ns: (u64, u64),
    pub stages: Vec<TraceStage>,
}

/// One stage of a traced command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceStage {
    pub name: &'static str,
    /// The follower's address, for a replication stage.
    pub peer: Option<String>,
    /// Start and end.
    pub time_ns: (u64, u64),
}

impl TraceParent {
    /// Parses a W3C Trace Context `traceparent`. Returns `Ok(None)` if its sampled flag is not set.
    ///
    /// # Errors
    /// Fails if the value is malformed.
    #[expect(clippy::result_unit_err, reason = "there is one cause")]
    pub fn parse(text: &[u8]) -> Result<Option<TraceParent>, ()> {
        let parts: Vec<&[u8]> = text.split(|byte| *byte == b'-').collect();
        let [version, trace, span, flags, ..] = parts[..] else { return Err(()) };
        let ([version], [flags]) = (decode_hex(version)?, decode_hex(flags)?);
        let parent = TraceParent { trace_id: decode_hex(trace)?, span_id: decode_hex(span)? };
        let has_extra_fields = parts.len() > 4;
        if version == 0xff || version == 0 && has_extra_fields || parent.has_zero_id() {
            return Err(());
        }
        Ok((flags & 1 == 1).then_some(parent))
    }

    fn has_zero_id(&self) -> bool {
        self.trace_id == [0; 16] || self.span_id == [0; 8]
    }
}

/// Decodes exactly `N` bytes from lowercase hexadecimal.
fn decode_hex<const N: usize>(text: &[u8]) -> Result<[u8; N], ()> {
    if text.iter().any(u8::is_ascii_uppercase) {
        return Err(());
    }
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).map_err(drop)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_w3c_traceparent() {
        let parse = |text: &str| TraceParent::parse(text.as_bytes());
        let (trace, span) = ("4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7");
        let parent = parse(&format!("00-{trace}-{span}-01"))
            .expect("valid traceparent")
            .expect("the sampled flag is set");
        assert_eq!((parent.trace_id[0], parent.span_id[7]), (0x4b, 0xb7));
        assert_eq!(parse(&format!("00-{trace}-{span}-00")), Ok(None));
        assert_eq!(parse(&format!("01-{trace}-{span}-01-later")), Ok(Some(parent)));
        let malformed = [
            String::new(),
            format!("00-{trace}-{span}"),
            format!("00-{trace}-{span}-01-more"),
            format!("ff-{trace}-{span}-01"),
            format!("00-{}-{span}-01", trace.to_uppercase()),
            format!("00-{}-{span}-01", "0".repeat(32)),
            format!("00-{trace}-{}-01", "0".repeat(16)),
            format!("00-{trace}-{span}0-01"),
        ];
        for text in malformed {
            assert_eq!(parse(&text), Err(()), "{text}");
        }
    }
}
