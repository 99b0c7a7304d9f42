//! The bounded command log behind `SLOWLOG` and `COMMANDLOG`.

use std::collections::VecDeque;

use super::redact::redacted;
use super::{ExecutedCommand, Source};

/// Arguments kept per command.
const ARGS_MAX: usize = 32;
/// Bytes kept per argument.
const ARG_BYTES_MAX: usize = 128;

/// One entry of a [`CommandLog`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedCommand {
    /// Never reused.
    pub id: u64,
    /// When it ran, in microseconds since the Unix epoch. It differs from that of the previous entry.
    pub at_us: u64,
    /// Duration in microseconds or size in bytes, depending on the log.
    pub duration_or_size: u64,
    /// The arguments, redacted and truncated.
    pub args: Vec<Vec<u8>>,
    /// The client's address.
    pub peer: String,
    /// The client's name.
    pub client_name: Vec<u8>,
}

/// The most recent commands that exceeded a threshold, newest first.
#[derive(Debug, Default)]
pub struct CommandLog {
    entries: VecDeque<LoggedCommand>,
    len_max: usize,
    next_id: u64,
}

impl CommandLog {
    pub(crate) fn add(
        &mut self,
        executed: &ExecutedCommand<'_>,
        source: Source,
        amount: u64,
        now_us: u64,
    ) {
        let previous_us = self.entries.front().map(|entry| entry.at_us);
        let at_us = previous_us
            .filter(|it| (now_us..now_us + 1000).contains(it))
            .map_or(now_us, |it| it + 1);
        // As in Redis, script calls have no client. The enclosing script is slower and is
        // logged with one.
        let client = (source == Source::Client).then_some(executed.session);
        let entry = LoggedCommand {
            id: self.next_id,
            at_us,
            duration_or_size: amount,
            args: truncate_args(&redacted(executed)),
            peer: client.map(|it| it.endpoint.peer.to_string()).unwrap_or_default(),
            client_name: client.map(|it| it.labels.name.borrow().clone()).unwrap_or_default(),
        };
        self.next_id += 1;
        self.entries.push_front(entry);
        self.entries.truncate(self.len_max);
    }

    /// Sets the capacity and drops the oldest entries beyond it.
    pub fn set_len_max(&mut self, len_max: usize) {
        self.len_max = len_max;
        self.entries.truncate(len_max);
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Iterates from newest to oldest.
    pub fn iter(&self) -> impl Iterator<Item = &LoggedCommand> {
        self.entries.iter()
    }

    /// Removes all entries. IDs keep increasing.
    pub fn clear(&mut self) {
        self.entries.clear();
    }
}

fn truncate_args(args: &[&[u8]]) -> Vec<Vec<u8>> {
    let keeps_all = args.len() <= ARGS_MAX;
    let kept = if keeps_all { args.len() } else { ARGS_MAX - 1 };
    let mut truncated: Vec<Vec<u8>> = args[..kept].iter().map(|arg| truncate_arg(arg)).collect();
    if !keeps_all {
        truncated.push(format!("... ({} more arguments)", args.len() - kept).into_bytes());
    }
    truncated
}

fn truncate_arg(arg: &[u8]) -> Vec<u8> {
    if arg.len() <= ARG_BYTES_MAX {
        return arg.to_vec();
    }
    let suffix = format!("... ({} more bytes)", arg.len() - ARG_BYTES_MAX);
    [&arg[..ARG_BYTES_MAX], suffix.as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_32_arguments_are_kept() {
        let args: Vec<&[u8]> = vec![b"w"; 32];
        assert_eq!(truncate_args(&args).len(), 32);
        assert_eq!(truncate_args(&args)[31], b"w");
        let args: Vec<&[u8]> = vec![b"w"; 40];
        let truncated = truncate_args(&args);
        assert_eq!(truncated.len(), 32);
        assert_eq!(truncated[30], b"w");
        assert_eq!(truncated[31], b"... (9 more arguments)");
    }

    #[test]
    fn at_most_128_bytes_per_argument_are_kept() {
        assert_eq!(truncate_arg(&[b'x'; 128]), [b'x'; 128]);
        let truncated = truncate_arg(&[b'x'; 131]);
        assert_eq!(&truncated[128..], b"... (3 more bytes)");
    }
}
