//! The state of one blocked command.

use quoris_engine::commands::blocking;
use quoris_engine::commands::streams::waiting;
use quoris_engine::spec::{Begin, Find, Flags, Group};
use quoris_engine::{Args, CommandError, Engine, Run};
use quoris_resp::{Span, encode_command};
use tokio::time::{Duration, Instant};

use crate::registry::Entry;
use crate::turn::spans_of;

/// Why a client is unblocked without being served, which determines its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Reply with a null array.
    Timeout,
    /// Reply with this error.
    Error(CommandError),
    /// Reply with this error and close the connection, so that the client looks for the new leader.
    Farewell(CommandError),
}

/// Whether a session is blocked on keys.
#[derive(Default)]
pub(crate) enum Wait {
    #[default]
    None,
    /// Its blocking command is in a batch. Holds the reason if it has already been unblocked.
    Trying(Option<End>),
    /// The first attempt found nothing, and the session is queued on its keys.
    Waiting(Box<Waiter>),
}

impl Wait {
    pub(crate) fn waiter(&self) -> Option<&Waiter> {
        match self {
            Wait::Waiting(waiter) => Some(waiter),
            Wait::None | Wait::Trying(_) => None,
        }
    }

    pub(crate) fn waiter_mut(&mut self) -> Option<&mut Waiter> {
        match self {
            Wait::Waiting(waiter) => Some(waiter),
            Wait::None | Wait::Trying(_) => None,
        }
    }
}

/// A blocked command.
pub(crate) struct Waiter {
    /// The command's registry index.
    pub(crate) number: u16,
    pub(crate) db: u16,
    /// The command's group. Values of other types cannot serve it.
    pub(crate) group: Group,
    /// The command only reads, so serving it does not affect other waiters.
    pub(crate) is_reader: bool,
    /// It is a read on a `READONLY` connection, which a follower may serve.
    pub(crate) is_readonly: bool,
    /// The consumer group of `XREADGROUP`.
    pub(crate) consumers: Option<Vec<u8>>,
    bytes: Vec<u8>,
    spans: Vec<Span>,
    /// The command as the client sent it if that differs from `bytes`, otherwise empty.
    asked: Vec<u8>,
    /// Argument indexes of the keys that it waits on.
    keys: Vec<usize>,
    /// Number of elements that a key must hold to serve it.
    pub(crate) least: usize,
    /// Arrival order within the key queues.
    pub(crate) place: u64,
    pub(crate) deadline: Option<Instant>,
    pub(crate) is_tried: bool,
    /// Takes effect if the attempt in flight finds nothing.
    pub(crate) end: Option<End>,
}

impl Waiter {
    /// Creates the waiter for a command that just found nothing. Its timeout starts at `now`.
    pub(crate) fn new(
        entry: &Entry,
        args: &Args<'_>,
        db: u16,
        (engine, now, now_ms): (&Engine, Instant, u64),
    ) -> Waiter {
        let mut waiter = Waiter {
            number: entry.number,
            db,
            group: entry.command.spec.group,
            is_reader: matches!(entry.command.run, Run::Read(_)),
            is_readonly: false,
            consumers: None,
            bytes: Vec::new(),
            spans: Vec::new(),
            asked: Vec::new(),
            keys: Vec::new(),
            least: 1,
            place: 0,
            deadline: None,
            is_tried: false,
            end: None,
        };
        let millis = if waiter.group == Group::Stream {
            waiter.read_stream(args, waiting::waiting(engine, db, now_ms, *args))
        } else {
            waiter.pop(entry, args)
        };
        // A deadline that overflows the clock means no timeout.
        waiter.deadline = millis.and_then(|millis| now.checked_add(Duration::from_millis(millis)));
        waiter.spans = spans_of(&waiter.bytes);
        waiter
    }

    /// Initializes the waiter for a list or sorted set command. Returns its timeout in
    /// milliseconds.
    fn pop(&mut self, entry: &Entry, args: &Args<'_>) -> Option<u64> {
        encode_command(&mut self.bytes, args.from(0));
        if let Some(spec) = &entry.command.spec.key_specs[0] {
            // The command has run once, so its arguments are valid.
            let _ = spec.find_in(args.len(), |word| args.get(word), &mut self.keys);
        }
        self.least = blocking::least_elements(&entry.command.spec, args);
        let word = blocking::timeout_word(&entry.command.spec, args);
        blocking::timeout(args.get(word), 0).ok().flatten()
    }

    /// Initializes the waiter for a stream command. Returns its timeout in milliseconds.
    fn read_stream(&mut self, args: &Args<'_>, waiting: Option<waiting::Waiting>) -> Option<u64> {
        let waiting = waiting.expect("the command ran once and has a BLOCK option");
        encode_command(&mut self.bytes, waiting.words.iter().map(Vec::as_slice));
        if !args.from(0).eq(waiting.words.iter().map(Vec::as_slice)) {
            encode_command(&mut self.asked, args.from(0));
        }
        self.keys = waiting.keys.collect();
        self.consumers = waiting.group;
        Some(waiting.block_ms).filter(|millis| *millis > 0)
    }

    pub(crate) fn args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.spans)
    }

    /// Calls `show` with the arguments as the client sent them.
    pub(crate) fn with_asked<R>(&self, show: impl FnOnce(Args<'_>) -> R) -> R {
        if self.asked.is_empty() {
            return show(self.args());
        }
        show(Args::new(&self.asked, &spans_of(&self.asked)))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().map(move |word| self.args().get(*word))
    }

    /// Returns the command rewritten to name only `key`. Stream commands keep all of their keys.
    pub(crate) fn attempt(&self, entry: &Entry, key: &[u8]) -> Vec<Vec<u8>> {
        let args = self.args();
        if self.group == Group::Stream {
            return args.from(0).map(<[u8]>::to_vec).collect();
        }
        let is_counted = entry.command.spec.key_specs[0].is_some_and(|spec| {
            matches!((spec.begin, spec.find), (Begin::Index(_), Find::Count { .. }))
        });
        let first = self.keys.first().copied().unwrap_or(args.len());
        let behind = self.keys.last().map_or(first, |last| last + 1);
        let mut words: Vec<Vec<u8>> = args.from(0).take(first).map(<[u8]>::to_vec).collect();
        if is_counted && let Some(count) = words.last_mut() {
            *count = b"1".to_vec();
        }
        words.push(key.to_vec());
        words.extend(args.from(behind).map(<[u8]>::to_vec));
        words
    }
}

/// Whether this command can block with these arguments.
#[inline]
pub(crate) fn may_wait(entry: &Entry, args: &Args<'_>) -> bool {
    let group = entry.command.spec.group;
    entry.has(Flags::BLOCKING) && (group != Group::Stream || waiting::asks_to_wait(args))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands;
    use crate::registry::Registry;
    use quoris_shard::empty_engine;

    fn waiter(registry: &Registry, line: &str) -> Waiter {
        let (mut spans, mut words) = (Vec::new(), Vec::new());
        quoris_resp::split_words(line.as_bytes(), &mut spans, &mut words).expect("words");
        let args = Args::new(&words, &spans);
        let entry = registry.find(&args).expect("a command");
        Waiter::new(entry, &args, 0, (&empty_engine([0; 16]), Instant::now(), 1))
    }

    #[test]
    fn an_attempt_is_for_one_key() {
        let registry = Registry::new(commands::FAMILIES);
        let table = [
            ("BLPOP a b c 2.5", "b", "BLPOP b 2.5"),
            ("BRPOP b 0", "b", "BRPOP b 0"),
            ("BLMPOP 0 3 a b c LEFT COUNT 2", "c", "BLMPOP 0 1 c LEFT COUNT 2"),
            ("BZMPOP 1 1 a MIN", "a", "BZMPOP 1 1 a MIN"),
            ("BZPOPMAX a b 0", "a", "BZPOPMAX a 0"),
            ("BLMOVE a b LEFT RIGHT 0", "a", "BLMOVE a b LEFT RIGHT 0"),
            ("BRPOPLPUSH a b 0", "a", "BRPOPLPUSH a b 0"),
            ("BLMOVEM a b LEFT RIGHT 0 COUNT 2 OBO", "a", "BLMOVEM a b LEFT RIGHT 0 COUNT 2 OBO"),
            ("XREAD BLOCK 0 STREAMS a b 5 $", "b", "XREAD BLOCK 0 STREAMS a b 5 0-0"),
            (
                "XREADGROUP GROUP g c BLOCK 7 STREAMS a b > >",
                "a",
                "XREADGROUP GROUP g c BLOCK 7 STREAMS a b > >",
            ),
        ];
        for (line, key, expected) in table {
            let waiter = waiter(&registry, line);
            let words = waiter.attempt(registry.entry(waiter.number), key.as_bytes());
            let words: Vec<_> = words.iter().map(|word| String::from_utf8_lossy(word)).collect();
            assert_eq!(words.join(" "), expected);
        }
    }

    #[test]
    fn a_move_waits_for_its_source_only() {
        let registry = Registry::new(commands::FAMILIES);
        let waiter = waiter(&registry, "BLMOVE a b LEFT LEFT 0");
        assert!(waiter.keys().eq([b"a"]));
        assert_eq!(waiter.deadline, None);
    }

    #[test]
    fn who_wants_several_elements_waits_for_as_many() {
        let registry = Registry::new(commands::FAMILIES);
        for (line, least) in [
            ("BLMOVEM a b LEFT LEFT 1 EXACTLY 3 BULK", 3),
            ("BLMOVEM a b LEFT LEFT 1 COUNT 3 BULK", 1),
            ("BLMOVEM a b LEFT LEFT 1", 1),
            ("BLMPOP 1 2 exactly 7 LEFT", 1),
            ("BLPOP exactly 7", 1),
        ] {
            let waiter = waiter(&registry, line);
            assert_eq!((waiter.least, waiter.deadline.is_some()), (least, true), "{line}");
        }
    }

    #[test]
    fn a_reader_waits_for_all_of_its_streams() {
        let registry = Registry::new(commands::FAMILIES);
        let plain = waiter(&registry, "XREAD BLOCK 0 STREAMS a b 0 $");
        assert!(plain.keys().eq([b"a", b"b"]) && plain.is_reader);
        assert_eq!((plain.deadline, &plain.consumers), (None, &None));
        plain.with_asked(|args| assert_eq!(args.get(6), b"0"));
        plain.with_asked(|args| assert_eq!(args.get(7), b"$"));
        let consumer = waiter(&registry, "XREADGROUP GROUP g c BLOCK 10 STREAMS a >");
        assert!(consumer.deadline.is_some() && !consumer.is_reader);
        assert_eq!(consumer.consumers.as_deref(), Some(&b"g"[..]));
    }
}
