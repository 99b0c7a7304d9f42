//! `PFDEBUG` and `PFSELFTEST`.

use alloc::format;
use alloc::string::String;
use core::fmt::Write as _;

use quoris_resp::Writer;

use super::{parse_sketch, store_sketch};
use crate::command::context::{ReadCx, WriteCx};
use crate::command::spec::{DataScope, Flags, Group, Spec, Traits, key, string};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::{CommandError, Result};
use crate::keyspace::Key;
use crate::types::hyperloglog::{
    self, Corrupted, HyperLogLog, HyperLogLogRef, REGISTERS, RegisterEncoding,
};

pub(super) const COMMANDS: &[Command] = &[PFDEBUG, PFSELFTEST];

/// PFDEBUG subcommand key
const PFDEBUG: Command = Command {
    spec: Spec::new(
        "pfdebug",
        Group::HyperLogLog,
        "2.8.9",
        "Inspects or converts the internal encoding of a HyperLogLog.",
    )
    .args(&[string("subcommand"), key("key")])
    .complexity("O(N)")
    .flags(Flags::DENYOOM.or(Flags::ADMIN)),
    run: Run::Write(Propagation::Values, pfdebug),
};

/// PFSELFTEST
const PFSELFTEST: Command = Command {
    spec: Spec::new(
        "pfselftest",
        Group::HyperLogLog,
        "2.8.9",
        "Runs a self-test of the HyperLogLog implementation.",
    )
    .complexity("O(1), but a few milliseconds")
    .flags(Flags::ADMIN)
    .scope(DataScope::AnyShard)
    .traits(Traits::NO_DATA),
    run: Run::Read(pfselftest),
};

const KEY_NOT_FOUND: CommandError = CommandError::fixed("ERR The specified key does not exist");
const NOT_SPARSE: CommandError = CommandError::fixed("ERR HLL encoding is not sparse");

fn pfdebug(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let key = cx.key(&args, 2);
    let sketch = parse_sketch(cx.string(&key)?.ok_or(KEY_NOT_FOUND)?)?;
    let encoding = sketch.encoding();
    match &*args.keyword(1) {
        b"getreg" => {
            let dense_sketch = HyperLogLog::copy_of(sketch);
            let dense_sketch = make_dense(cx, &key, dense_sketch)?;
            reply.array(REGISTERS);
            hyperloglog::dense_registers(dense_sketch.as_bytes())
                .for_each(|value| reply.integer(i64::from(value)));
        }
        b"decode" => {
            if encoding != RegisterEncoding::Sparse {
                return Err(NOT_SPARSE);
            }
            reply.bulk(format_sparse_runs(sketch)?.as_bytes());
        }
        b"encoding" => reply.simple(match encoding {
            RegisterEncoding::Dense => "dense",
            RegisterEncoding::Sparse => "sparse",
        }),
        b"todense" => {
            let dense_sketch = HyperLogLog::copy_of(sketch);
            make_dense(cx, &key, dense_sketch)?;
            reply.integer(i64::from(encoding == RegisterEncoding::Sparse));
        }
        _ => {
            let subcommand = quoris_resp::excerpt(args.get(1));
            return Err(CommandError::text(format!(
                "ERR Unknown PFDEBUG subcommand '{subcommand}'"
            )));
        }
    }
    Ok(())
}

/// Stores a sparse value as a dense one.
fn make_dense(cx: &mut WriteCx<'_>, key: &Key<'_>, mut value: HyperLogLog) -> Result<HyperLogLog> {
    if value.as_ref().encoding() == RegisterEncoding::Sparse {
        value.convert_to_dense()?;
        store_sketch(cx, key, &value)?;
        // Replicas must apply the conversion too.
        cx.record_silent_change();
    }
    Ok(value)
}

/// Formats the sparse runs: `z` and `Z` for one-byte and two-byte zero runs, `v:value,length` for
/// others.
fn format_sparse_runs(value: HyperLogLogRef<'_>) -> Result<String, Corrupted> {
    let mut text = String::new();
    for run in value.runs() {
        let run = run?;
        let separator = if text.is_empty() { "" } else { " " };
        let result = match (run.value, run.bytes) {
            (0, 1) => write!(text, "{separator}z:{}", run.len),
            (0, _) => write!(text, "{separator}Z:{}", run.len),
            (value, _) => write!(text, "{separator}v:{value},{}", run.len),
        };
        result.expect("writing to a String cannot fail");
    }
    Ok(text)
}

fn pfselftest(_: &ReadCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result {
    hyperloglog::self_test().map_err(|text| CommandError::text(format!("ERR {text}")))?;
    reply.ok();
    Ok(())
}
