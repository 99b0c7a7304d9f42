//! Argument parsing for `MIGRATE`.

use std::time::Duration;

use quoris_engine::{Args, CommandError, Result, error};
use quoris_resp::parse_i64;

const KEY_AND_KEYS: CommandError = CommandError::fixed(
    "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
);

/// Used if the client's timeout is zero or negative.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, PartialEq, Eq)]
pub(super) struct MigrateArgs {
    /// `host:port`.
    pub(super) address: String,
    /// The database on the target.
    pub(super) db: i64,
    /// Timeout for each network operation.
    pub(super) timeout: Duration,
    /// `COPY`: keep the keys on this node.
    pub(super) copy: bool,
    /// `REPLACE`: overwrite existing keys on the target.
    pub(super) replace: bool,
    /// The arguments of `AUTH`; empty for none.
    pub(super) auth_args: Vec<Vec<u8>>,
    pub(super) keys: Vec<Vec<u8>>,
}

impl MigrateArgs {
    /// # Errors
    /// Returns Redis's errors, checked in the same order.
    pub(super) fn parse(args: &Args<'_>) -> Result<MigrateArgs> {
        let mut request = MigrateArgs {
            address: address(&args[1], &args[2]),
            db: 0,
            timeout: DEFAULT_TIMEOUT,
            copy: false,
            replace: false,
            auth_args: Vec::new(),
            // An empty argument is not a key: it is exempt from the ACL and slot checks.
            keys: args.range(3..4).filter(|key| !key.is_empty()).map(<[u8]>::to_vec).collect(),
        };
        let owned = |indexes| args.range(indexes).map(<[u8]>::to_vec).collect();
        let mut parser = args.options(6);
        while let Some(option) = parser.next_keyword() {
            match &*option {
                b"copy" => request.copy = true,
                b"replace" => request.replace = true,
                b"auth" => request.auth_args = owned(parser.values(1)?),
                b"auth2" => request.auth_args = owned(parser.values(2)?),
                b"keys" if !args[3].is_empty() => return Err(KEY_AND_KEYS),
                b"keys" => request.keys = owned(parser.values(parser.remaining())?),
                _ => return Err(error::SYNTAX),
            }
        }
        let timeout = parse_i64(&args[5]).ok_or(error::NOT_INTEGER)?;
        request.db = parse_i64(&args[4]).ok_or(error::NOT_INTEGER)?;
        if let Some(millis) = u64::try_from(timeout).ok().filter(|millis| *millis > 0) {
            request.timeout = Duration::from_millis(millis);
        }
        Ok(request)
    }
}

fn address(host: &[u8], port: &[u8]) -> String {
    let (host, port) = (quoris_resp::excerpt(host), quoris_resp::excerpt(port));
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use quoris_resp::split_words;

    use super::*;

    fn parse(line: &str) -> Result<MigrateArgs> {
        let (mut spans, mut buffer) = (Vec::new(), Vec::new());
        split_words(line.as_bytes(), &mut spans, &mut buffer).expect("balanced quotes");
        MigrateArgs::parse(&Args::new(&buffer, &spans))
    }

    #[test]
    fn options_come_in_any_order_and_keys_last() {
        let line = "MIGRATE ::1 7 \"\" 3 -5 replace AUTH2 me secret COPY KEYS copy keys";
        let request = parse(line).expect("a valid request");
        assert_eq!(request.address, "[::1]:7");
        assert_eq!((request.db, request.timeout), (3, DEFAULT_TIMEOUT));
        assert!(request.copy && request.replace);
        assert_eq!(request.auth_args, [b"me".to_vec(), b"secret".to_vec()]);
        assert_eq!(request.keys, [b"copy".to_vec(), b"keys".to_vec()]);
    }

    #[test]
    fn bad_requests_get_redis_errors() {
        let table = [
            ("MIGRATE h 1 key 0 9 KEYS a", KEY_AND_KEYS),
            ("MIGRATE h 1 key 0 9 AUTH", error::SYNTAX),
            ("MIGRATE h 1 key 0 9 AUTH2 me", error::SYNTAX),
            ("MIGRATE h 1 key 0 9 MOVE", error::SYNTAX),
            ("MIGRATE h 1 key x 9", error::NOT_INTEGER),
            ("MIGRATE h 1 key 0 x", error::NOT_INTEGER),
        ];
        for (line, expected) in table {
            assert_eq!(parse(line), Err(expected), "{line}");
        }
    }
}
