//! Finds the keys whose type the other side lacks.

use std::collections::BTreeMap;

use quoris_resp::Reply;

use super::{layout::LayoutWatcher, omissions::Omissions, scan::Scan, values::SourceReader};
use crate::{
    args::selection::{DbKey, Selection, format_key},
    connect::{ReplyExt as _, connection::is_unknown_command},
    error::{CliResult, ErrorCode},
    table::pluralize,
    writer::{Request, Writer},
};

/// The replies to `TYPE`.
pub const JSON_TYPE: &str = "ReJSON-RL";
pub const BLOOM_TYPE: &str = "MBbloom--";
pub const SUGGESTIONS_TYPE: &str = "trietype0";
/// A compressed bitmap of Redis 8.12. It is copied as a string.
pub const BITMAP_TYPE: &str = "bitmap";

/// The types that every target can store.
const CORE_TYPES: [&str; 7] = ["string", "list", "set", "zset", "hash", "stream", BITMAP_TYPE];

/// The types that other servers have only in modules. For each: its name, one of its commands, and
/// whether Valkey's module reads its payloads.
const MODULE_TYPES: [(&str, &str, bool); 3] = [
    (JSON_TYPE, "JSON.TYPE", true),
    (BLOOM_TYPE, "BF.CARD", false),
    (SUGGESTIONS_TYPE, "FT.SUGLEN", false),
];

/// For each type, the number of keys and one of them.
type KeysByType = BTreeMap<String, (u64, DbKey)>;

/// Adds the selected keys that the target cannot store. This reads the type of every key.
pub async fn find_omissions(
    source: &LayoutWatcher,
    target: &LayoutWatcher,
    selection: &Selection,
    omissions: &mut Omissions,
) -> CliResult {
    let supported = supported_types(target).await?;
    let has_modules = MODULE_TYPES.iter().all(|(name, ..)| supported.contains(name));
    if has_modules && source.layout.masters().all(|master| master.info.is_quoris()) {
        return Ok(());
    }
    match find_other_keys(source, selection, &supported).await {
        Ok(found) => {
            for (name, (count, key)) in found {
                let (count, key) = (pluralize(count, "key"), format_key(&key));
                omissions.add(format!("{count} of the unsupported type {name}, such as {key}"));
            }
        }
        // The source denies `SCAN`. The copy still fails at such a key.
        Err(error) if error.code == ErrorCode::Aborted => {
            omissions.note(format!("any keys of unsupported types ({error})"));
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// The replies to `TYPE` for keys of the target.
pub async fn read_types(target: &mut Writer, keys: &[DbKey]) -> CliResult<Vec<String>> {
    let requests = keys.iter().map(|(db, key)| Request::for_key(key, *db, &[b"TYPE", key]));
    let replies = target.send_with_retry(requests.collect()).await?;
    Ok(replies.iter().map(|reply| reply.text().unwrap_or_default()).collect())
}

/// Whether the reply to `TYPE` is that of a key which a side with the `supported` types cannot hold.
pub fn is_unsupported(name: &str, supported: &[&str]) -> bool {
    name != "none" && !supported.contains(&name)
}

/// The types that every master of a side can store.
pub async fn supported_types(side: &LayoutWatcher) -> CliResult<Vec<&'static str>> {
    let mut types = CORE_TYPES.to_vec();
    for (name, command, is_in_valkey) in MODULE_TYPES {
        let mut is_supported = true;
        for master in side.layout.masters().filter(|master| !master.info.is_quoris()) {
            // Without arguments, a known command fails for its arity, which needs no permission.
            let reply = side.connect(&master.endpoint).await?.call_raw(&[command]).await?;
            is_supported &= !reply.as_error().is_some_and(is_unknown_command)
                && (is_in_valkey || master.info.text("valkey_version").is_empty());
        }
        types.extend(is_supported.then_some(name));
    }
    Ok(types)
}

async fn find_other_keys(
    source: &LayoutWatcher,
    selection: &Selection,
    supported: &[&str],
) -> CliResult<KeysByType> {
    let mut found = KeysByType::new();
    for master in source.layout.masters() {
        let mut scan = Scan::new(source.connect(&master.endpoint).await?).await?;
        let mut reader = SourceReader::without_listener(source, master);
        while let Some(mut keys) = scan.next().await? {
            keys.retain(|(db, key)| selection.map_key(*db, key).is_some());
            let Some((db, _)) = keys.first() else { continue };
            let requests: Vec<_> = keys.iter().map(|(_, key)| vec![&b"TYPE"[..], key]).collect();
            let types = reader.run(*db, &requests).await?.unwrap_or_default();
            for (key, name) in keys.iter().zip(types.iter().map(Reply::as_str)) {
                if let Some(name) = name.filter(|name| is_unsupported(name, supported)) {
                    found.entry(name.to_owned()).or_insert_with(|| (0, key.clone())).0 += 1;
                }
            }
        }
    }
    Ok(found)
}
