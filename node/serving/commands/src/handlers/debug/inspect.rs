//! Keyspace inspection: `DEBUG OBJECT`, `DIGEST` and `DIGEST-VALUE`.

use quoris_engine::error::OUT_OF_MEMORY;
use quoris_engine::inspect::KeyInfo;
use quoris_engine::{Args, CommandError, Result};
use quoris_resp::Writer;

use crate::declare::NodeCx;

const NO_SUCH_KEY: CommandError = CommandError::fixed("ERR no such key");

fn inspect_key(cx: &NodeCx<'_>, key: &[u8]) -> Result<Option<KeyInfo>> {
    let keys = cx.server.shard.keys()?;
    Ok(keys.inspect_key(cx.session.options.db.get(), key, cx.gateway.clock.unix_ms()))
}

/// `DEBUG OBJECT`. The address in the reply is always 0, because there is no meaningful one.
pub(super) fn object(cx: &NodeCx<'_>, key: &[u8], reply: &mut Writer<'_>) -> Result {
    let info = inspect_key(cx, key)?.ok_or(NO_SUCH_KEY)?;
    let (_, serialized_bytes) = info.serialized.ok_or(OUT_OF_MEMORY)?;
    let lru = (cx.gateway.clock.unix_ms() / 1000).saturating_sub(info.idle_seconds.into());
    reply.simple(&format!(
        "Value at:0x0 refcount:1 encoding:{} serializedlength:{} lru:{} lru_seconds_idle:{} \
         memory:{}",
        info.encoding,
        serialized_bytes,
        lru & 0xff_ffff,
        info.idle_seconds,
        info.memory_bytes,
    ));
    Ok(())
}

/// Replies with 40 hex digits, as Redis does; all zeros for an empty keyspace.
pub(super) fn digest(cx: &NodeCx<'_>, reply: &mut Writer<'_>) -> Result {
    let digest = cx.server.shard.keys()?.content_digest().ok_or(OUT_OF_MEMORY)?;
    reply.simple(&format!("{digest:040x}"));
    Ok(())
}

pub(super) fn digest_values(cx: &NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    reply.array(args.len() - 2);
    for key in args.from(2) {
        let digest = match inspect_key(cx, key)? {
            Some(info) => info.serialized.ok_or(OUT_OF_MEMORY)?.0,
            None => 0,
        };
        reply.simple(&format!("{digest:040x}"));
    }
    Ok(())
}
