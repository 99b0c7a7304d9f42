//! `cluster-cli log print`, `verify` and `follow`: read a shard's log from a data directory. They
//! never write, so the node may be running.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use quoris_resp::Reply;
use quoris_storage::{DataDir, LogItem, LogTail, RealDisk, Record, RecordKind, utc};
use quoris_types::LogIndex;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::{
    args::{PrintArgs, VerifyArgs},
    connect::ReplyExt,
    error::{CliError, CliResult},
    table::pluralize,
    terminal::print_line,
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Longer arguments are truncated in the text output.
const ARG_BYTES_MAX: usize = 200;

/// Prints the existing entries.
pub fn print(args: &PrintArgs) -> CliResult {
    open_log(&args.dir)?.read(|item| print_item(&item, args)).map_err(CliError::aborted)
}

/// Prints the existing entries and then new ones, until Ctrl-C.
pub async fn follow(args: &PrintArgs) -> CliResult {
    let mut tail = open_log(&args.dir)?;
    loop {
        tail.read(|item| print_item(&item, args)).map_err(CliError::aborted)?;
        sleep(POLL_INTERVAL).await;
    }
}

/// Validates every record, as a node does at startup.
pub fn verify(args: &VerifyArgs) -> CliResult {
    let (mut count, mut first, mut last) = (0, None, None);
    let result = open_log(&args.dir)?.rejecting_gaps().read(|item| {
        if let LogItem::Record(record) = item {
            count += 1;
            first.get_or_insert(record.index);
            last = Some(record.index);
        }
    });
    result.map_err(CliError::aborted)?;
    if args.output.json {
        print_line(json!({ "records": count, "first": first, "last": last }));
    } else if let (Some(first), Some(last)) = (first, last) {
        print_line(format_args!(
            "{}, from index {first} to {last}",
            pluralize(count, "valid record")
        ));
    } else {
        print_line("the log is empty");
    }
    Ok(())
}

/// Opens the log, given either a data directory or the log directory itself.
fn open_log(dir: &Path) -> CliResult<LogTail> {
    let aof_dir: PathBuf = dir.join("aof");
    if !aof_dir.is_dir() && DataDir::is_initialized(&RealDisk, dir) {
        return Err(CliError::aborted(format!(
            "{}: this data directory has no log; a node with persistence none writes none",
            dir.display()
        )));
    }
    let dir = if aof_dir.is_dir() { aof_dir } else { dir.to_owned() };
    if dir.is_dir() {
        Ok(LogTail::new(Arc::new(RealDisk), &dir))
    } else {
        Err(CliError::file(&dir, "no such directory"))
    }
}

fn print_item(item: &LogItem, args: &PrintArgs) {
    let index = match item {
        LogItem::Record(record) => record.index,
        LogItem::Truncated { from } => *from,
    };
    if index < LogIndex(args.from) {
        return;
    }
    if args.json {
        print_line(to_json(item));
    } else {
        format_lines(item).iter().for_each(print_line);
    }
}

fn format_lines(item: &LogItem) -> Vec<String> {
    let record = match item {
        LogItem::Record(record) => record,
        LogItem::Truncated { from } => {
            return vec![format!(
                "{from}  truncated from this index: a new leader did not have these entries"
            )];
        }
    };
    let Record { index, term, stamp: header, .. } = record;
    let prefix = format!("{index}  term {term}  ");
    match record.kind {
        RecordKind::Blank => vec![prefix + "no-op (new leader or health probe)"],
        RecordKind::Membership => vec![prefix + "membership change"],
        RecordKind::Batch => {
            let prefix = prefix + &utc::format(header.now_ms) + "  ";
            let commands = parse_commands(&record.payload);
            commands.iter().map(|args| prefix.clone() + &format_command(args)).collect()
        }
    }
}

fn to_json(item: &LogItem) -> Value {
    let record = match item {
        LogItem::Record(record) => record,
        LogItem::Truncated { from } => return json!({ "truncated_from": from }),
    };
    let Record { index, term, stamp: header, .. } = record;
    match record.kind {
        RecordKind::Blank => json!({ "index": index, "term": term, "kind": "no-op" }),
        RecordKind::Membership => json!({ "index": index, "term": term, "kind": "membership" }),
        RecordKind::Batch => {
            let text = |arg: &Vec<u8>| String::from_utf8_lossy(arg).into_owned();
            let commands = parse_commands(&record.payload);
            let commands: Vec<Vec<String>> =
                commands.iter().map(|args| args.iter().map(text).collect()).collect();
            let time_text = utc::format(header.now_ms);
            json!({ "index": index, "term": term, "kind": "batch", "time": time_text, "commands": commands })
        }
    }
}

/// Splits a payload into commands. Requests are RESP arrays, so the reply parser can read them.
fn parse_commands(mut payload: &[u8]) -> Vec<Vec<Vec<u8>>> {
    let mut commands = Vec::new();
    while let Ok(Some((request, len))) = Reply::parse(payload) {
        let args = request.items().iter().filter_map(Reply::as_bytes);
        commands.push(args.map(<[u8]>::to_vec).collect());
        payload = &payload[len..];
    }
    commands
}

/// Formats a command as it would be typed, truncating long arguments.
fn format_command(args: &[Vec<u8>]) -> String {
    let format_arg = |arg: &Vec<u8>| {
        let prefix = &arg[..arg.len().min(ARG_BYTES_MAX)];
        let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"'\\".contains(byte);
        let text = if !prefix.is_empty() && prefix.iter().all(is_plain) {
            String::from_utf8_lossy(prefix).into_owned()
        } else {
            format!("\"{}\"", prefix.escape_ascii())
        };
        let omitted = arg.len() - prefix.len();
        if omitted > 0 { format!("{text}… ({omitted} more bytes)") } else { text }
    };
    args.iter().map(format_arg).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use quoris_storage::Stamp;
    use quoris_types::Term;

    use super::*;

    #[test]
    fn batch_prints_one_line_per_command() {
        let payload =
            b"*2\r\n$3\r\nDEL\r\n$1\r\na\r\n*3\r\n$3\r\nSET\r\n$3\r\na b\r\n$2\r\n\x00'\r\n";
        let record = Record {
            index: LogIndex(7),
            term: Term(2),
            kind: RecordKind::Batch,
            stamp: Stamp { now_ms: 1500, seed: 0, engine_version: 1 },
            payload: payload.to_vec().into(),
        };
        let prefix = "7  term 2  1970-01-01T00:00:01.500Z  ";
        let expected = [format!("{prefix}DEL a"), format!(r#"{prefix}SET "a b" "\x00\'""#)];
        assert_eq!(format_lines(&LogItem::Record(record)), expected);
    }
}
