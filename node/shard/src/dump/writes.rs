//! Parses the AOF of Redis or Valkey: a manifest that lists a base file and the incremental files
//! to replay after it.
//!
//! ```text
//! appendonlydir/appendonly.aof.manifest     file appendonly.aof.1.base.rdb seq 1 type b
//!                                           file appendonly.aof.1.incr.aof seq 1 type i
//! ```

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use quoris_engine::spec::Flags;
use quoris_engine::{Args, Engine, REPLAY, Run, SLOT_COUNT};
use quoris_resp::{Limits, Parsed, RequestParser, encode_command, parse_i64, split_words};

/// Commands that a master propagates although they change no data.
const NO_EFFECT: [&[u8]; 4] = [b"ping", b"replconf", b"publish", b"spublish"];

/// The parts of a multi-part AOF.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Files {
    pub(super) base: Option<PathBuf>,
    /// The incremental files, in order.
    pub(super) writes: Vec<PathBuf>,
}

impl Files {
    /// Parses a manifest whose files are in `dir`.
    pub(super) fn parse(text: &[u8], dir: &Path) -> Result<Files, String> {
        let Some(lines) = text.strip_suffix(b"\n") else {
            return Err("the manifest is truncated: its last line is incomplete".into());
        };
        let (mut files, mut last) = (Files::default(), 0);
        for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.starts_with(b"#")) {
            let is_wrong = |what: &str| format!("{what}: {}", line.escape_ascii());
            let (mut spans, mut bytes) = (Vec::new(), Vec::new());
            split_words(line, &mut spans, &mut bytes).map_err(|error| error.to_string())?;
            let words: Vec<&[u8]> = spans.iter().map(|span| span.of(&bytes)).collect();
            // Since Redis 8.0, replication offsets may follow.
            let [b"file", name, b"seq", number, b"type", kind, ..] = words[..] else {
                return Err(is_wrong("invalid manifest line"));
            };
            if name.contains(&b'/') {
                return Err(is_wrong("a file in another directory"));
            }
            let path = dir.join(String::from_utf8_lossy(name).into_owned());
            match kind {
                b"b" if files.base.is_some() => return Err(is_wrong("a second base file")),
                b"b" => files.base = Some(path),
                b"i" => {
                    let number = parse_i64(number).filter(|number| *number > last);
                    last = number.ok_or_else(|| is_wrong("incremental file out of sequence"))?;
                    files.writes.push(path);
                }
                // History files, which Redis was about to delete.
                b"h" => {}
                _ => return Err(is_wrong("unknown file type")),
            }
        }
        if files == Files::default() {
            return Err("the manifest lists no files".into());
        }
        Ok(files)
    }
}

/// Splits a stream of commands into payloads that contain only complete commands and transactions.
#[derive(Debug, Default)]
pub(super) struct Cutter {
    /// The database selected at `position`.
    db: u16,
    /// The highest database selected so far.
    pub(super) db_max: u16,
    /// Bytes of an incomplete command or transaction.
    pub(super) rest: Vec<u8>,
    /// Offset of `rest` in the file or stream.
    pub(super) position: u64,
}

impl Cutter {
    /// For the rest of a file or stream from `position` on, where `db` is selected.
    pub(super) fn at(position: u64, db: u16) -> Cutter {
        Cutter { position, db, db_max: db, ..Cutter::default() }
    }

    /// Consumes the next bytes and returns the commands that they complete as an entry payload.
    /// Commands that `engine` does not know are rejected, because they would stop every replica
    /// that applies the entry.
    pub(super) fn take(&mut self, bytes: &[u8], engine: &Engine) -> Result<Vec<u8>, String> {
        self.rest.extend_from_slice(bytes);
        let limits = Limits { bulk_bytes_max: u32::MAX, ..Limits::default() };
        let mut payload = Vec::new();
        encode_command(&mut payload, [REPLAY].into_iter());
        let number = self.db.to_string();
        encode_command(&mut payload, [&b"SELECT"[..], number.as_bytes()].into_iter());
        let (mut at, mut db, mut is_open) = (0, self.db, false);
        // Lengths of the input and of the payload up to the last complete command or transaction.
        let (mut ended, mut whole) = (0, payload.len());
        let (mut spans, mut words) = (Vec::new(), Vec::new());
        loop {
            let rest = &self.rest[at..];
            let is_wrong = |what: &str| format!("byte {}: {what}", self.position + at as u64);
            let consumed = match rest.first() {
                None => break,
                // A timestamp annotation.
                Some(b'#') => match rest.iter().position(|byte| *byte == b'\n') {
                    Some(end) => end + 1,
                    None => break,
                },
                Some(b'*') => {
                    let parsed =
                        RequestParser::default().next(rest, &limits, &mut spans, &mut words);
                    let consumed = match parsed.map_err(|error| is_wrong(&error.to_string()))? {
                        Parsed::Command { consumed } => consumed,
                        Parsed::Incomplete => break,
                        _ => return Err(is_wrong("an empty command")),
                    };
                    let args = Args::new(rest, &spans);
                    let name = args[0].to_ascii_lowercase();
                    match &name[..] {
                        b"multi" if is_open => return Err(is_wrong("MULTI inside a transaction")),
                        b"exec" if !is_open => return Err(is_wrong("EXEC without MULTI")),
                        b"multi" | b"exec" => {
                            is_open = !is_open;
                            payload.extend_from_slice(&rest[..consumed]);
                        }
                        b"select" => {
                            db = number_at(&args, 1)
                                .ok_or_else(|| is_wrong("invalid database number"))?;
                            self.db_max = self.db_max.max(db);
                            payload.extend_from_slice(&rest[..consumed]);
                        }
                        _ => translate(&name, &args, &rest[..consumed], engine, &mut payload)
                            .ok_or_else(|| {
                                let name = String::from_utf8_lossy(&args[0]);
                                is_wrong(&format!("an unknown command, \"{name:.64}\""))
                            })?,
                    }
                    consumed
                }
                Some(_) => return Err(is_wrong("expected a command")),
            };
            at += consumed;
            if !is_open {
                (ended, whole, self.db) = (at, payload.len(), db);
            }
        }
        payload.truncate(whole);
        self.rest.drain(..ended);
        self.position += ended as u64;
        Ok(payload)
    }
}

/// Appends the engine's commands that have the effect of a propagated command, whose name is given in
/// lower case. Returns `None` if its effect cannot be reproduced.
fn translate(
    name: &[u8],
    args: &Args<'_>,
    request: &[u8],
    engine: &Engine,
    payload: &mut Vec<u8>,
) -> Option<()> {
    let is_subcommand =
        |name: &[u8]| args.try_get(1).is_some_and(|it| it.eq_ignore_ascii_case(name));
    let slot_at = |at| number_at(args, at).filter(|slot| usize::from(*slot) < SLOT_COUNT);
    let mut flush_slot = |slot: u16| {
        encode_command(
            payload,
            [&b"quoris.flushslot"[..], slot.to_string().as_bytes()].into_iter(),
        );
    };
    match name {
        _ if NO_EFFECT.contains(&name) => {}
        // The progress of an atomic slot migration. Its keys arrive as ordinary writes.
        b"cluster" if is_subcommand(b"syncslots") => {}
        b"cluster" if is_subcommand(b"flushslot") => flush_slot(slot_at(2)?),
        // TRIMSLOTS RANGES count first last [first last ...]
        b"trimslots" if is_subcommand(b"ranges") => {
            let mut slots = BTreeSet::new();
            for at in (3..args.len()).step_by(2) {
                slots.extend(slot_at(at)?..=slot_at(at + 1)?);
            }
            slots.into_iter().for_each(flush_slot);
        }
        b"pfcount" if args.len() == 2 => {
            encode_command(payload, [&b"quoris.pfcount"[..], &args[1]].into_iter());
        }
        _ => {
            let command = engine.resolve(args).filter(|command| {
                command.spec.accepts(args.len()) && !command.spec.flags.has(Flags::INTERNAL)
            })?;
            match command.run {
                Run::Write(_) => payload.extend_from_slice(request),
                Run::Read(_) => {}
                _ => return None,
            }
        }
    }
    Some(())
}

fn number_at(args: &Args<'_>, at: usize) -> Option<u16> {
    u16::try_from(parse_i64(args.try_get(at)?)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn engine() -> Engine {
        crate::empty_engine([0; 16])
    }

    fn command(words: &[&str]) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, words.iter().map(|word| word.as_bytes()));
        bytes
    }

    #[test]
    fn the_list_names_what_counts() {
        let text = b"file a.2.base.rdb seq 2 type b\nfile a.1.incr.aof seq 1 type h\n\
                     file \"a b.aof\" seq 2 type i\n\
                     file a.3.incr.aof seq 3 type i startoffset 10 endoffset 20\n";
        let files = Files::parse(text, Path::new("/d")).unwrap();
        assert_eq!(files.base, Some(PathBuf::from("/d/a.2.base.rdb")));
        assert_eq!(files.writes, ["/d/a b.aof", "/d/a.3.incr.aof"].map(PathBuf::from));
        let damaged: [(&[u8], &str); 9] = [
            (b"", "truncated"),
            (b"file a seq 1 type b\nfile b seq 1 type i startoff", "truncated"),
            (b"#\n", "no file"),
            (b"hello\n", "invalid manifest line: hello"),
            (b"file a seq 1 type b\n\n", "invalid manifest line"),
            (b"file a seq 1 type x\n", "unknown file type"),
            (b"file ../a seq 1 type b\n", "another directory"),
            (b"file a seq 1 type b\nfile b seq 2 type b\n", "a second base file"),
            (b"file a seq 2 type i\nfile b seq 2 type i\n", "out of sequence"),
        ];
        for (text, expected) in damaged {
            let problem = Files::parse(text, Path::new("/d")).unwrap_err();
            assert!(problem.contains(expected), "{problem}");
        }
    }

    /// The output does not depend on the chunk size, and never contains a partial transaction.
    #[test]
    fn only_what_is_whole_is_applied() {
        let parts: [&[&str]; 7] = [
            &["SELECT", "3"],
            &["SET", "a", "*1\r\n"],
            &["MULTI"],
            &["SELECT", "1"],
            &["INCR", "b"],
            &["EXEC"],
            &["SET", "c", "1"],
        ];
        let mut file = b"#TS:1700000000\r\n".to_vec();
        parts.iter().for_each(|words| file.extend(command(words)));
        let end = file.len();
        file.extend(command(&["MULTI"]));
        file.extend(command(&["SET", "never", "1"]));
        for size in [1, 7, 40, 1000] {
            let mut cutter = Cutter::default();
            let mut applied = Vec::new();
            for piece in file.chunks(size) {
                let payload = cutter.take(piece, &engine()).unwrap();
                let text = String::from_utf8(payload).unwrap();
                assert_eq!(text.matches("MULTI").count(), text.matches("EXEC").count());
                applied.push(text);
            }
            assert_eq!(cutter.position, end as u64);
            let all = applied.concat();
            assert!(all.contains("INCR") && !all.contains("never"), "{all}");
            let last = applied.iter().rfind(|text| text.contains("\r\nc\r\n")).unwrap();
            let selected = last.rfind("SELECT").unwrap();
            assert!(last[selected..].starts_with("SELECT\r\n$1\r\n1"), "{last}");
        }
    }

    #[test]
    fn what_is_no_command_is_refused_by_its_place() {
        let mut cutter = Cutter::default();
        let good = command(&["SET", "a", "1"]);
        cutter.take(&good, &engine()).unwrap();
        assert_eq!(
            cutter.take(b"hello", &engine()).unwrap_err(),
            format!("byte {}: expected a command", good.len())
        );
        let bad = command(&["SELECT", "x"]);
        assert!(Cutter::default().take(&bad, &engine()).unwrap_err().contains("database"));
        for words in [
            &["SET", "a"][..],
            &["TRIMSLOTS", "RANGES", "1", "0", "16384"],
            &["quoris.verify"],
            &["JSON.SET", "a"],
        ] {
            let problem = Cutter::default().take(&command(words), &engine()).unwrap_err();
            assert_eq!(problem, format!("byte 0: an unknown command, {:?}", words[0]));
        }
    }
}
