//! The command of a blocked client.

use quoris_engine::blocking_reads;
use quoris_engine::commands::{blocking, streams};
use quoris_engine::spec::Group;
use quoris_engine::{Args, Engine, Run};
use quoris_resp::{Span, encode_command};
use quoris_shard_api::{CommandInfo, Request, parse_spans};
use tokio::time::{Duration, Instant};

/// Approximate size of a key's queue with one waiter, without the key's name.
const QUEUE_ENTRY_BYTES: usize = 512;

/// A blocked command.
pub(crate) struct BlockedCommand {
    /// The command's index.
    pub(crate) command_index: u16,
    pub(crate) db: u16,
    /// The command's group. Values of other types cannot serve it.
    pub(crate) group: Group,
    /// The command only reads, so serving it does not affect other waiters.
    pub(crate) is_read_command: bool,
    /// The consumer group of `XREADGROUP`.
    pub(crate) consumer_group: Option<Vec<u8>>,
    /// The RESP encoding of the command to retry, and the offsets of its arguments.
    bytes: Vec<u8>,
    spans: Vec<Span>,
    /// The command as the client sent it if that differs from `bytes`, otherwise empty.
    original: Vec<u8>,
    /// Argument indexes of the keys that it waits on.
    key_indexes: Vec<usize>,
    /// Number of elements that a key must hold to serve it.
    pub(crate) elements_min: usize,
    pub(crate) deadline: Option<Instant>,
}

impl BlockedCommand {
    /// Approximate bytes held for the blocked command, including its entries in the key queues.
    pub(crate) fn memory_usage(&self) -> usize {
        let command_bytes = self.bytes.capacity() + self.original.capacity();
        command_bytes + self.bytes.len() + self.key_indexes.len() * QUEUE_ENTRY_BYTES
    }

    /// The `CLAIM` option of `XREADGROUP`.
    pub(crate) fn claim_idle_ms(&self) -> Option<i64> {
        self.consumer_group.as_ref()?;
        streams::parse_stream_read(&self.args())?.claim_idle_ms
    }

    /// Records a command that just found nothing. Its timeout starts at `now`.
    pub(crate) fn new(
        entry: &CommandInfo,
        args: &Args<'_>,
        db: u16,
        (engine, now, now_ms): (&Engine, Instant, u64),
    ) -> BlockedCommand {
        let mut command = BlockedCommand {
            command_index: entry.command_index,
            db,
            group: entry.command.spec.group,
            is_read_command: matches!(entry.command.run, Run::Read(_)),
            consumer_group: None,
            bytes: Vec::new(),
            spans: Vec::new(),
            original: Vec::new(),
            key_indexes: Vec::new(),
            elements_min: 1,
            deadline: None,
        };
        let timeout_ms = if command.group == Group::Stream {
            command.init_stream_read(args, blocking_reads::blocked_read(engine, db, now_ms, *args))
        } else {
            command.init_pop(entry, args)
        };
        // A deadline that overflows the clock means no timeout.
        command.deadline =
            timeout_ms.and_then(|timeout_ms| now.checked_add(Duration::from_millis(timeout_ms)));
        command.spans = parse_spans(&command.bytes);
        command
    }

    /// Parses a list or sorted set command. Returns its timeout in
    /// milliseconds.
    fn init_pop(&mut self, entry: &CommandInfo, args: &Args<'_>) -> Option<u64> {
        encode_command(&mut self.bytes, args.from(0));
        if let Some(spec) = &entry.command.spec.key_specs[0] {
            // The command has run once, so its arguments are valid.
            let _ = spec.find_in(args.len(), |index| args.get(index), &mut self.key_indexes);
        }
        self.elements_min = blocking::min_elements(&entry.command.spec, args);
        let timeout_index = blocking::timeout_index(&entry.command.spec, args);
        blocking::parse_timeout(args.get(timeout_index), 0).ok().flatten()
    }

    /// Parses a stream command. Returns its timeout in milliseconds.
    fn init_stream_read(
        &mut self,
        args: &Args<'_>,
        blocked_read: Option<blocking_reads::BlockedStreamRead>,
    ) -> Option<u64> {
        let blocked_read = blocked_read.expect("the command ran once and has a BLOCK option");
        encode_command(&mut self.bytes, blocked_read.retry_args.iter().map(Vec::as_slice));
        if !args.from(0).eq(blocked_read.retry_args.iter().map(Vec::as_slice)) {
            encode_command(&mut self.original, args.from(0));
        }
        self.key_indexes = blocked_read.keys.collect();
        self.consumer_group = blocked_read.group;
        Some(blocked_read.block_ms).filter(|timeout_ms| *timeout_ms > 0)
    }

    pub(crate) fn args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.spans)
    }

    /// Returns the request that retries the command. As in Redis, it tries all keys in the order
    /// that the client gave, whichever of them became ready.
    pub(crate) fn retry_request(&self) -> Request<'_> {
        Request {
            args: self.args(),
            encoded: Some((&self.bytes, &self.spans)),
            command_index: self.command_index,
            db: self.db,
            prepared: None,
        }
    }

    /// The command to retry, if it differs from what the client sent.
    pub(crate) fn rewritten(&self) -> Option<&[u8]> {
        (!self.original.is_empty()).then_some(&self.bytes)
    }

    /// Calls `f` with the arguments as the client sent them.
    pub(crate) fn with_original_args<R>(&self, f: impl FnOnce(Args<'_>) -> R) -> R {
        if self.original.is_empty() {
            return f(self.args());
        }
        f(Args::new(&self.original, &parse_spans(&self.original)))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.key_indexes.iter().map(move |index| self.args().get(*index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::empty_engine;

    fn waiter(line: &str) -> BlockedCommand {
        let (mut spans, mut buffer) = (Vec::new(), Vec::new());
        quoris_resp::split_words(line.as_bytes(), &mut spans, &mut buffer)
            .expect("the line splits into arguments");
        let args = Args::new(&buffer, &spans);
        let engine = empty_engine([0; 16]);
        let entry = CommandInfo::new(0, engine.resolve(&args).expect("the command exists"), None);
        BlockedCommand::new(&entry, &args, 0, (&engine, Instant::now(), 1))
    }

    #[test]
    fn blmove_waits_only_on_its_source() {
        let waiter = waiter("BLMOVE a b LEFT LEFT 0");
        assert!(waiter.keys().eq([b"a"]));
        assert_eq!(waiter.deadline, None);
    }

    #[test]
    fn blmovem_exactly_waits_for_the_requested_count() {
        for (line, elements_min) in [
            ("BLMOVEM a b LEFT LEFT 1 EXACTLY 3 BULK", 3),
            ("BLMOVEM a b LEFT LEFT 1 COUNT 3 BULK", 1),
            ("BLMOVEM a b LEFT LEFT 1", 1),
            ("BLMPOP 1 2 exactly 7 LEFT", 1),
            ("BLPOP exactly 7", 1),
        ] {
            let waiter = waiter(line);
            assert_eq!(
                (waiter.elements_min, waiter.deadline.is_some()),
                (elements_min, true),
                "{line}"
            );
        }
    }

    #[test]
    fn xread_waits_on_all_of_its_streams() {
        let plain = waiter("XREAD BLOCK 0 STREAMS a b 0 $");
        assert!(plain.keys().eq([b"a", b"b"]) && plain.is_read_command);
        assert_eq!((plain.deadline, &plain.consumer_group), (None, &None));
        plain.with_original_args(|args| assert_eq!(args.get(6), b"0"));
        plain.with_original_args(|args| assert_eq!(args.get(7), b"$"));
        let consumer = waiter("XREADGROUP GROUP g c BLOCK 10 STREAMS a >");
        assert!(consumer.deadline.is_some() && !consumer.is_read_command);
        assert_eq!(consumer.consumer_group.as_deref(), Some(&b"g"[..]));
    }
}
