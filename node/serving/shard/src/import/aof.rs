//! Parses the AOF of Redis or Valkey: a manifest that lists a base file and the incremental files
//! to replay after it.
//!
//! ```text
//! appendonlydir/appendonly.aof.manifest     file appendonly.aof.1.base.rdb seq 1 type b
//!                                           file appendonly.aof.1.incr.aof seq 1 type i
//! ```

use std::path::{Path, PathBuf};

use quoris_engine::spec::Flags;
use quoris_engine::{Args, Engine, REPLAY, Run, Slot, SlotSet};
use quoris_resp::{Limits, Parsed, RequestParser, encode_command, excerpt, parse_i64, split_words};
use quoris_types::crc64;
use quoris_types::version::SAFE_DEFAULTS;

use super::DataError;
use crate::sequencer::command_payload;

/// Commands that a master propagates although they change no data.
const NO_EFFECT_COMMANDS: [&[u8]; 4] = [b"ping", b"replconf", b"publish", b"spublish"];

/// How the names of the commands that define indexes, aliases, synonyms and dictionaries continue
/// after `FT.`. A master propagates variants of them, such as `FT._CREATEIFNX`.
const SEARCH_DEFINITIONS: [&[u8]; 6] = [b"create", b"alter", b"drop", b"alias", b"syn", b"dict"];

/// The parts of a multi-part AOF.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct AofParts {
    pub(super) base: Option<PathBuf>,
    /// The incremental files, in order.
    pub(super) incremental: Vec<PathBuf>,
}

impl AofParts {
    /// Parses a manifest whose files are in `dir`.
    pub(super) fn parse(text: &[u8], dir: &Path) -> Result<AofParts, DataError> {
        let Some(lines) = text.strip_suffix(b"\n") else {
            return Err(DataError::TruncatedManifest);
        };
        let (mut files, mut last_seq) = (AofParts::default(), 0);
        for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.starts_with(b"#")) {
            let invalid = |reason| DataError::ManifestLine(reason, line.to_vec());
            let (mut spans, mut bytes) = (Vec::new(), Vec::new());
            split_words(line, &mut spans, &mut bytes).map_err(DataError::Quoting)?;
            let fields: Vec<&[u8]> = spans.iter().map(|span| span.of(&bytes)).collect();
            // Since Redis 8.0, replication offsets may follow.
            let [b"file", name, b"seq", number, b"type", kind, ..] = fields[..] else {
                return Err(invalid("invalid manifest line"));
            };
            if name.contains(&b'/') {
                return Err(invalid("a file in another directory"));
            }
            let path = dir.join(String::from_utf8_lossy(name).into_owned());
            match kind {
                b"b" if files.base.is_some() => return Err(invalid("a second base file")),
                b"b" => files.base = Some(path),
                b"i" => {
                    let number = parse_i64(number).filter(|number| *number > last_seq);
                    last_seq = number.ok_or_else(|| invalid("incremental file out of sequence"))?;
                    files.incremental.push(path);
                }
                // History files, which Redis was about to delete.
                b"h" => {}
                _ => return Err(invalid("unknown file type")),
            }
        }
        if files == AofParts::default() {
            return Err(DataError::EmptyManifest);
        }
        Ok(files)
    }
}

/// Splits a stream of commands into payloads that contain only complete commands and transactions.
#[derive(Debug, Default)]
pub(super) struct CommandSplitter {
    /// The database selected at `position`.
    db: u16,
    /// The highest database selected so far.
    pub(super) db_max: u16,
    /// Bytes of an incomplete command or transaction.
    pub(super) buffered: Vec<u8>,
    /// Offset of `buffered` in the file or stream.
    pub(super) position: u64,
    /// If set, a write fails if it stores a longer key name or element.
    pub(super) element_bytes_max: Option<usize>,
}

impl CommandSplitter {
    /// Creates a splitter that resumes a file or stream at `position`, with `db` selected.
    pub(super) fn starting_at(position: u64, db: u16) -> CommandSplitter {
        CommandSplitter { position, db, db_max: db, ..CommandSplitter::default() }
    }

    /// Consumes the next bytes and returns the commands that they complete as an entry payload.
    /// Commands that `engine` does not know are rejected, because they would stop every replica
    /// that applies the entry.
    pub(super) fn feed(
        &mut self,
        bytes: &[u8],
        engine: &Engine,
        engine_version: u32,
    ) -> Result<Vec<u8>, DataError> {
        self.buffered.extend_from_slice(bytes);
        let limits = Limits { bulk_bytes_max: u32::MAX, ..Limits::default() };
        let mut payload = Vec::new();
        encode_command(&mut payload, [REPLAY].into_iter());
        if let Some(bytes) = self.element_bytes_max.filter(|_| engine_version >= SAFE_DEFAULTS) {
            // `RESTORE` checks its elements when it is applied. The other limits are absent.
            let (total, bytes) = (i64::MAX.to_string(), bytes.to_string());
            payload.extend(command_payload(&["quoris.budget", &total, "-1", "-1", &bytes]));
        }
        let number = self.db.to_string();
        encode_command(&mut payload, [&b"SELECT"[..], number.as_bytes()].into_iter());
        let (mut offset, mut db, mut in_transaction) = (0, self.db, false);
        // Lengths of the input and of the payload up to the last complete command or transaction.
        let (mut complete_input_len, mut complete_payload_len) = (0, payload.len());
        let (mut spans, mut inline) = (Vec::new(), Vec::new());
        loop {
            let rest = &self.buffered[offset..];
            let invalid = |reason: &str| DataError::Command {
                position: self.position + offset as u64,
                reason: reason.into(),
            };
            let consumed = match rest.first() {
                None => break,
                // A timestamp annotation.
                Some(b'#') => match rest.iter().position(|byte| *byte == b'\n') {
                    Some(end) => end + 1,
                    None => break,
                },
                Some(b'*') => {
                    let parsed =
                        RequestParser::default().next(rest, &limits, &mut spans, &mut inline);
                    let consumed = match parsed.map_err(|error| invalid(&error.to_string()))? {
                        Parsed::Command { consumed } => consumed,
                        Parsed::Incomplete => break,
                        _ => return Err(invalid("an empty command")),
                    };
                    let args = Args::new(rest, &spans);
                    let name = args[0].to_ascii_lowercase();
                    if let Some(bytes_max) =
                        self.element_bytes_max.filter(|bytes| consumed > *bytes)
                        && let Some(command) = engine.resolve(&args)
                        && command.is_write()
                        && command.spec.accepts(args.len())
                        && command.stores_longer_element(&args, bytes_max)
                    {
                        return Err(DataError::long_element(
                            args.try_get(1).unwrap_or_default(),
                            bytes_max,
                        ));
                    }
                    match &name[..] {
                        b"multi" if in_transaction => {
                            return Err(invalid("MULTI inside a transaction"));
                        }
                        b"exec" if !in_transaction => return Err(invalid("EXEC without MULTI")),
                        b"multi" | b"exec" => {
                            in_transaction = !in_transaction;
                            payload.extend_from_slice(&rest[..consumed]);
                        }
                        b"select" => {
                            db = number_at(&args, 1)
                                .ok_or_else(|| invalid("invalid database number"))?;
                            self.db_max = self.db_max.max(db);
                            payload.extend_from_slice(&rest[..consumed]);
                        }
                        _ => translate(
                            &name,
                            &args,
                            &rest[..consumed],
                            engine,
                            engine_version,
                            &mut payload,
                        )
                        .ok_or_else(|| {
                            let name = String::from_utf8_lossy(&args[0]);
                            invalid(&format!("an unknown command, \"{name:.64}\""))
                        })?
                        .map_err(|error| invalid(error.as_str()))?,
                    }
                    consumed
                }
                Some(_) => return Err(invalid("expected a command")),
            };
            offset += consumed;
            if !in_transaction {
                (complete_input_len, complete_payload_len, self.db) = (offset, payload.len(), db);
            }
        }
        payload.truncate(complete_payload_len);
        self.buffered.drain(..complete_input_len);
        self.position += complete_input_len as u64;
        Ok(payload)
    }
}

/// Appends the engine's commands that have the effect of a propagated command, whose name is given
/// in lower case. Returns `None` if the command is unknown, and an error if it is newer than
/// `engine_version`, or needs the interpreter and that fails.
fn translate(
    name: &[u8],
    args: &Args<'_>,
    request: &[u8],
    engine: &Engine,
    engine_version: u32,
    payload: &mut Vec<u8>,
) -> Option<quoris_engine::Result> {
    let is_subcommand =
        |name: &[u8]| args.try_get(1).is_some_and(|arg| arg.eq_ignore_ascii_case(name));
    let slot_at = |index| number_at(args, index).and_then(Slot::new);
    let mut flush_slot =
        |slot: Slot| payload.extend(command_payload(&["quoris.flushslot", &slot.to_string()]));
    match name {
        _ if NO_EFFECT_COMMANDS.contains(&name) => {}
        _ if changes_only_search_definitions(name, args) => {
            let (command, name) = (excerpt(&args[0]), args.try_get(1).map(excerpt));
            let name = name.unwrap_or_default();
            tracing::warn!(%command, %name, "skipped a search command: indexes are not copied");
        }
        // The progress of an atomic slot migration. Its keys arrive as ordinary writes.
        b"cluster" if is_subcommand(b"syncslots") => {}
        b"cluster" if is_subcommand(b"flushslot") => flush_slot(slot_at(2)?),
        // TRIMSLOTS RANGES count first last [first last ...]
        b"trimslots" if is_subcommand(b"ranges") => {
            let mut slots = SlotSet::default();
            for index in (3..args.len()).step_by(2) {
                let numbers = slot_at(index)?.number()..=slot_at(index + 1)?.number();
                slots.insert_all(&numbers.filter_map(Slot::new).collect());
            }
            slots.iter().for_each(flush_slot);
        }
        b"pfcount" if args.len() == 2 => {
            encode_command(payload, [&b"quoris.pfcount"[..], &args[1]].into_iter());
        }
        b"restore" | b"restore-asking" if args.len() > 3 => encode_with_checksum(payload, args, 3),
        b"function" if is_subcommand(b"restore") && args.len() > 2 => {
            let (mut request, mut spans) = (Vec::new(), Vec::new());
            encode_with_checksum(&mut request, args, 2);
            let limits = Limits { bulk_bytes_max: u32::MAX, ..Limits::default() };
            RequestParser::default().next(&request, &limits, &mut spans, &mut Vec::new()).ok()?;
            let args = Args::new(&request, &spans);
            return Some(engine.encode_replayed(engine.resolve(&args)?, &args, payload));
        }
        _ => {
            let without_format = without_json_format(name, args);
            let len = without_format.as_ref().map_or(args.len(), Vec::len);
            let command = engine.resolve(args).filter(|command| {
                command.spec.accepts(len) && !command.spec.flags.has(Flags::INTERNAL)
            })?;
            if let Err(error) = command.check_version(engine_version) {
                return Some(Err(error));
            }
            match command.run {
                Run::Write(..) => match without_format {
                    Some(words) => encode_command(payload, words.into_iter()),
                    None => payload.extend_from_slice(request),
                },
                Run::Script(_) => return Some(engine.encode_replayed(command, args, payload)),
                Run::Read(_) => {}
                _ => return None,
            }
        }
    }
    Some(Ok(()))
}

/// Returns the arguments of a JSON command without its option `FORMAT`, if it has one that does not
/// affect the document: it selects the form of the reply, or says that the value is text.
fn without_json_format<'a>(name: &[u8], args: &Args<'a>) -> Option<Vec<&'a [u8]>> {
    let (index, formats): (_, &[_]) = match name {
        b"json.set" | b"json.merge" => (args.find_keyword(4, "format")?, &["json", "string"]),
        b"json.arrpop" => (2, &["strings", "expand1", "expand"]),
        _ => return None,
    };
    let has_option = index + 1 < args.len()
        && args.is_keyword(index, "format")
        && formats.iter().any(|format| args.is_keyword(index + 1, format));
    has_option.then(|| args.range(0..index).chain(args.from(index + 2)).collect())
}

/// False for a command that also deletes documents, which only an index could name.
fn changes_only_search_definitions(name: &[u8], args: &Args<'_>) -> bool {
    fn trim(name: &[u8]) -> &[u8] {
        name.strip_prefix(b"_").unwrap_or(name)
    }
    let Some(action) = trim(name).strip_prefix(b"ft.").map(trim) else { return false };
    let option = args.try_get(2).unwrap_or_default().to_ascii_lowercase();
    let deletes_documents = match action {
        b"drop" | b"dropifx" => !option.ends_with(b"keepdocs"),
        _ => action.starts_with(b"drop") && option == b"dd",
    };
    !deletes_documents && SEARCH_DEFINITIONS.iter().any(|start| action.starts_with(start))
}

/// Appends a command whose argument at `index` is a `DUMP` payload, and fills in its checksum if
/// that is zero. Redis 8 omits the checksums during an atomic slot migration.
fn encode_with_checksum(out: &mut Vec<u8>, args: &Args<'_>, index: usize) {
    let completed = args[index]
        .strip_suffix(&[0; 8])
        .map(|body| [body, &crc64(0, body).to_le_bytes()].concat());
    let argument = |at| completed.as_deref().filter(|_| at == index).unwrap_or(args.get(at));
    encode_command(out, (0..args.len()).map(argument));
}

fn number_at(args: &Args<'_>, index: usize) -> Option<u16> {
    u16::try_from(parse_i64(args.try_get(index)?)?).ok()
}

#[cfg(test)]
mod tests {
    use quoris_engine::VERSION;

    use super::*;

    fn engine() -> Engine {
        crate::empty_engine([0; 16])
    }

    fn command(args: &[&str]) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, args.iter().map(|arg| arg.as_bytes()));
        bytes
    }

    #[test]
    fn manifest_is_parsed_and_validated() {
        let text = b"file a.2.base.rdb seq 2 type b\nfile a.1.incr.aof seq 1 type h\n\
                     file \"a b.aof\" seq 2 type i\n\
                     file a.3.incr.aof seq 3 type i startoffset 10 endoffset 20\n";
        let files = AofParts::parse(text, Path::new("/d")).unwrap();
        assert_eq!(files.base, Some(PathBuf::from("/d/a.2.base.rdb")));
        assert_eq!(files.incremental, ["/d/a b.aof", "/d/a.3.incr.aof"].map(PathBuf::from));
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
            let error = AofParts::parse(text, Path::new("/d")).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    /// The output does not depend on the chunk size, and never contains a partial transaction.
    #[test]
    fn only_complete_commands_and_transactions_are_emitted() {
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
        parts.iter().for_each(|args| file.extend(command(args)));
        let end = file.len();
        file.extend(command(&["MULTI"]));
        file.extend(command(&["SET", "never", "1"]));
        for size in [1, 7, 40, 1000] {
            let mut splitter = CommandSplitter::default();
            let mut payloads = Vec::new();
            for chunk in file.chunks(size) {
                let payload = splitter.feed(chunk, &engine(), VERSION).unwrap();
                let text = String::from_utf8(payload).unwrap();
                assert_eq!(text.matches("MULTI").count(), text.matches("EXEC").count());
                payloads.push(text);
            }
            assert_eq!(splitter.position, end as u64);
            let all = payloads.concat();
            assert!(all.contains("INCR") && !all.contains("never"), "{all}");
            let last = payloads.iter().rfind(|text| text.contains("\r\nc\r\n")).unwrap();
            let selected = last.rfind("SELECT").unwrap();
            assert!(last[selected..].starts_with("SELECT\r\n$1\r\n1"), "{last}");
        }
    }

    #[test]
    fn json_commands_lose_a_format_that_does_not_affect_the_document() {
        let feed = |line: &str| {
            let request = command(&line.split(' ').collect::<Vec<_>>());
            CommandSplitter::default().feed(&request, &engine(), VERSION).unwrap()
        };
        for (propagated, expected) in [
            ("JSON.SET k $ 1 FORMAT JSON NX", "JSON.SET k $ 1 NX"),
            ("JSON.SET format $ 1 XX format string", "JSON.SET format $ 1 XX"),
            ("JSON.SET k $ 1 FORMAT BSON", "JSON.SET k $ 1 FORMAT BSON"),
            ("JSON.MERGE k $ {} FORMAT JSON", "JSON.MERGE k $ {}"),
            ("JSON.ARRPOP k FORMAT EXPAND $.a 0", "JSON.ARRPOP k $.a 0"),
            ("JSON.ARRPOP k format 0", "JSON.ARRPOP k format 0"),
            ("JSON.ARRPOP k", "JSON.ARRPOP k"),
        ] {
            let expected = command(&expected.split(' ').collect::<Vec<_>>());
            assert!(feed(propagated).ends_with(&expected), "{propagated}");
        }
    }

    #[test]
    fn invalid_command_is_rejected_with_its_offset() {
        let mut splitter = CommandSplitter::default();
        let good = command(&["SET", "a", "1"]);
        splitter.feed(&good, &engine(), VERSION).unwrap();
        assert_eq!(
            splitter.feed(b"hello", &engine(), VERSION).unwrap_err().to_string(),
            format!("byte {}: expected a command", good.len())
        );
        let bad = command(&["SELECT", "x"]);
        assert!(
            CommandSplitter::default()
                .feed(&bad, &engine(), VERSION)
                .unwrap_err()
                .to_string()
                .contains("database")
        );
        for args in [
            &["SET", "a"][..],
            &["TRIMSLOTS", "RANGES", "1", "0", "16384"],
            &["quoris.verify"],
            &["TS.ADD", "a"],
            &["FT._DROPINDEXIFX", "i", "DD"],
            &["FT.DROP", "i"],
        ] {
            let error = CommandSplitter::default()
                .feed(&command(args), &engine(), VERSION)
                .unwrap_err()
                .to_string();
            assert_eq!(error, format!("byte 0: an unknown command, {:?}", args[0]));
        }
    }
}
