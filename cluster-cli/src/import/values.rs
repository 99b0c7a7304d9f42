//! Reads values from the master that owns them, and writes them to the target.

use std::{collections::BTreeMap, rc::Rc};

use quoris_resp::{Reply, encode_command};
use quoris_types::Slot;
use tokio::task::JoinHandle;

use super::{
    copy::Copier,
    source::{COMMAND_TIMEOUT, Source},
};
use crate::{
    connection::{Connection, ReplyExt as _, is_transient, is_unknown_command},
    error::{CliError, CliResult, ErrorCode},
    output::eprint_line,
    selection::DbKey,
    writer::{self, Request},
};

/// The first byte of the `DUMP` payload of a stream, in each version of the format.
const STREAM_TYPES: [u8; 5] = [15, 19, 21, 26, 27];

/// Whether an error says that the server cannot answer for a key now.
pub fn is_redirect(error: &str) -> bool {
    let code = error.split(' ').next().unwrap_or_default();
    ["MOVED", "ASK", "REDIRECT", "READONLY", "BUSY"].contains(&code)
}

/// Turns an error that a retry may overcome into `Ok(Err(reason))`. Any other ends the copy.
pub fn split_retryable<T>(result: CliResult<T>) -> CliResult<Result<T, String>> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(error) if error.code == ErrorCode::Unreachable => Ok(Err(error.to_string())),
        Err(error) => Err(CliError::unfinished(error.to_string())),
    }
}

/// Sends a command. A transient error or a redirect counts as an unreachable server.
pub async fn call(server: &mut Connection, args: &[&str]) -> CliResult<Reply> {
    let reply = server.call_raw(args).await?;
    let Some(error) = reply.as_error() else { return Ok(reply) };
    let text = format!("{} refused {}: {error}", server.endpoint(), args[0]);
    let is_retryable = is_transient(error) || is_redirect(error);
    Err(if is_retryable { CliError::unreachable(text) } else { CliError::aborted(text) })
}

/// A source master, the listener task that detects its changed keys, and a connection for reading
/// its values.
pub struct Reader {
    /// The state shared with the task.
    pub source: Rc<Source>,
    listener: JoinHandle<()>,
    /// The connection and the database that it has selected.
    connection: Option<(Connection, u16)>,
    /// The server has `PEXPIRETIME` (Redis 7.0), so expiration times are copied exactly.
    has_pexpiretime: bool,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

/// The value that a source holds under a key.
enum Value {
    /// Its owner cannot be queried now.
    Unknown,
    Missing,
    Present(Dump),
}

/// The arguments of `RESTORE`.
struct Dump {
    payload: Vec<u8>,
    /// In milliseconds; 0 for none.
    ttl_ms: i64,
    /// Whether `ttl_ms` is a Unix time (`ABSTTL`).
    is_absolute: bool,
}

impl Reader {
    /// Spawns the listener task of a source.
    pub fn new(source: Source) -> Reader {
        let source = Rc::new(source);
        let listener = tokio::task::spawn_local(super::listener::listen(Rc::clone(&source)));
        Reader { source, listener, connection: None, has_pexpiretime: true }
    }

    /// Runs each of `commands` on each key. Returns `None` if the server has no such database.
    async fn run_on_keys(
        &mut self,
        db: u16,
        keys: &[&[u8]],
        commands: &[&str],
    ) -> CliResult<Option<Vec<Reply>>> {
        // After an error the connection is dropped, because replies may be outstanding.
        let (mut server, selected) = match self.connection.take() {
            Some(connection) if connection.0.endpoint() == self.source.endpoint() => connection,
            _ => (self.source.connect().await?, 0),
        };
        if selected != db {
            let select = ["SELECT", &db.to_string()];
            if server
                .call_raw(&select)
                .await?
                .as_error()
                .is_some_and(|error| error.starts_with("ERR") && db > 0)
            {
                self.connection = Some((server, selected));
                return Ok(None);
            }
            call(&mut server, &select).await?;
        }
        let mut request = Vec::new();
        for key in keys {
            for command in commands {
                encode_command(&mut request, [command.as_bytes(), key].into_iter());
            }
        }
        let replies =
            server.pipeline(&request, keys.len() * commands.len(), writer::BATCH_TIMEOUT).await?;
        self.connection = Some((server, db));
        Ok(Some(replies))
    }

    /// Reads the payloads and TTLs of keys. With `only_exists`, a present value has no payload.
    async fn read(&mut self, db: u16, keys: &[&[u8]], only_exists: bool) -> CliResult<Vec<Value>> {
        let ttl = if self.has_pexpiretime { "PEXPIRETIME" } else { "PTTL" };
        let commands: &[&str] = if only_exists { &[ttl] } else { &[ttl, "DUMP"] };
        let Some(replies) = self.run_on_keys(db, keys, commands).await? else {
            return Ok(keys.iter().map(|_| Value::Missing).collect());
        };
        if self.has_pexpiretime
            && replies.first().and_then(Reply::as_error).is_some_and(is_unknown_command)
        {
            self.has_pexpiretime = false;
            return Box::pin(self.read(db, keys, only_exists)).await;
        }
        let (mut replies, mut values) = (replies.into_iter(), Vec::new());
        for key in keys {
            let ttl = replies.next().unwrap_or(Reply::Null);
            let dump = if only_exists { Some(Reply::Bulk(Vec::new())) } else { replies.next() };
            let dump = dump.unwrap_or(Reply::Null);
            values.push(match (ttl.as_error().or(dump.as_error()), ttl.as_integer()) {
                (Some(error), _) if is_transient(error) || is_redirect(error) => Value::Unknown,
                (Some(error), _) => {
                    let (source, key) = (self.source.endpoint(), key.escape_ascii());
                    return Err(CliError::aborted(format!(
                        "{source} refused to read {key}: {error}"
                    )));
                }
                // If the key was created between the two commands, it is marked dirty again.
                (None, Some(-2)) => Value::Missing,
                (None, ttl) => match dump {
                    Reply::Bulk(payload) => {
                        let ttl = ttl.filter(|ttl| *ttl >= 0).map_or(0, |ttl| ttl.max(1));
                        Value::Present(Dump {
                            payload,
                            ttl_ms: ttl,
                            is_absolute: self.has_pexpiretime,
                        })
                    }
                    _ => Value::Missing,
                },
            });
        }
        Ok(values)
    }
}

/// Fails if another key that maps to the same target has a different value, which would be lost.
fn check_collision<'k>(
    ((db, key), dump): (&DbKey, &Dump),
    mut others: impl Iterator<Item = (&'k DbKey, Value)>,
) -> CliResult {
    let differs = |value: &Value| matches!(value, Value::Present(it) if it.payload != dump.payload);
    let Some(((other_db, other), _)) = others.find(|(_, value)| differs(value)) else {
        return Ok(());
    };
    let (key, other) = (key.escape_ascii(), other.escape_ascii());
    Err(CliError::unfinished(format!(
        "{key} (database {db}) and {other} (database {other_db}) have different values but map to \
         the same key; change --rename or --database, or exclude one of them"
    )))
}

impl Copier<'_> {
    /// Reads each key from the owner of its slot. Redirects are not followed, because a change on a
    /// server without a listener would go unnoticed.
    async fn read_values<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k DbKey>,
        only_exists: bool,
    ) -> CliResult<BTreeMap<&'k DbKey, Value>> {
        let mut groups: BTreeMap<_, Vec<&DbKey>> = BTreeMap::new();
        for db_key in keys {
            let owner = self.owners[Slot::of_key(&db_key.1).index()].clone();
            groups.entry((owner, db_key.0)).or_default().push(db_key);
        }
        let mut values = BTreeMap::new();
        for ((owner, db), group) in groups {
            let Some(reader) = owner.and_then(|owner| self.readers.get_mut(&*owner)) else {
                // No master has ever claimed the slot, which leaves no key to copy.
                values.extend(group.into_iter().map(|db_key| (db_key, Value::Missing)));
                continue;
            };
            if reader.source.is_listening() {
                let keys: Vec<&[u8]> = group.iter().map(|(_, key)| &key[..]).collect();
                let result = split_retryable(reader.read(db, &keys, only_exists).await)?;
                values.extend(group.into_iter().zip(result.unwrap_or_default()));
            }
        }
        Ok(values)
    }

    /// Marks as dirty those of the source's keys that may not exist any more.
    pub(super) async fn mark_dirty_if_missing(&mut self, keys: &[DbKey]) -> CliResult {
        let values = self.read_values(keys.iter(), true).await?;
        let missing =
            keys.iter().filter(|db_key| !matches!(values.get(db_key), Some(Value::Present(_))));
        let mut changes = self.inbox.changes.borrow_mut();
        missing.for_each(|(db, key)| changes.mark_dirty(*db, key));
        Ok(())
    }

    /// Copies the current values of the selected keys, and returns their number. Keys that cannot
    /// be read now are marked dirty again.
    pub(super) async fn copy_keys(&mut self, keys: Vec<DbKey>) -> CliResult<usize> {
        // `--rename` and `--database` can map several keys to one, which is deleted only if all are
        // gone.
        let mut source_keys_by_target: BTreeMap<DbKey, Vec<DbKey>> = BTreeMap::new();
        for db_key in keys {
            let Some(target) = self.selection.map_key(db_key.0, &db_key.1) else { continue };
            let mut origins = self.selection.source_keys(target.0, &target.1);
            origins.retain(|origin| *origin != db_key);
            origins.insert(0, db_key);
            source_keys_by_target.insert(target, origins);
        }
        let mut values = self.read_values(source_keys_by_target.values().flatten(), false).await?;
        let (mut requests, mut field_ttl_requests) = (Vec::new(), Vec::new());
        for (target @ (db, key), origins) in &source_keys_by_target {
            let mut source_values =
                origins.iter().map(|it| (it, values.remove(it).unwrap_or(Value::Unknown)));
            match source_values.find(|(_, value)| !matches!(value, Value::Missing)) {
                Some((origin, Value::Present(mut dump))) => {
                    check_collision((origin, &dump), source_values)?;
                    let is_stream = dump
                        .payload
                        .first()
                        .is_some_and(|rdb_type| STREAM_TYPES.contains(rdb_type));
                    self.record_copied(origin, dump.payload.len(), is_stream);
                    if payload_version(&dump.payload) > self.dump_version {
                        let downgraded = self.downgrade(origin, target, &mut dump.payload).await;
                        let Ok(field_ttls) = split_retryable(downgraded)? else {
                            self.inbox.changes.borrow_mut().mark_dirty(origin.0, &origin.1);
                            continue;
                        };
                        field_ttl_requests.extend(field_ttls);
                    }
                    requests.push(restore_request(target, &dump));
                }
                Some(((db, key), _)) => self.inbox.changes.borrow_mut().mark_dirty(*db, key),
                None => {
                    origins.iter().for_each(|origin| self.record_deleted(origin));
                    requests.push(Request::for_key(key, *db, &[b"DEL", key]));
                }
            }
        }
        let count = requests.len();
        self.writer.deliver(requests).await?;
        // Separately, because `deliver` may reorder requests when it retries.
        self.writer.deliver(field_ttl_requests).await.map_err(|error| {
            CliError::new(error.code, format!("cannot copy the TTLs of hash fields: {error}"))
        })?;
        Ok(count)
    }

    /// Converts a payload to the format of Redis 7.0, using `CLUSTER DOWNGRADE` on the source.
    /// Returns the requests that restore the TTLs of hash fields, which that format cannot hold.
    async fn downgrade(
        &mut self,
        origin: &DbKey,
        (db, key): &DbKey,
        payload: &mut Vec<u8>,
    ) -> CliResult<Vec<Request>> {
        let owner = self.owners[Slot::of_key(&origin.1).index()].as_deref();
        let reader = owner
            .and_then(|owner| self.readers.get_mut(owner))
            .expect("the key was just read from this owner");
        let (mut server, selected) = match reader.connection.take() {
            Some(connection) => connection,
            None => (reader.source.connect().await?, 0),
        };
        let mut request = Vec::new();
        encode_command(&mut request, [&b"CLUSTER"[..], b"DOWNGRADE", payload].into_iter());
        let reply = server.pipeline(&request, 1, COMMAND_TIMEOUT).await?.remove(0);
        reader.connection = Some((server, selected));
        let name = origin.1.escape_ascii();
        let [Reply::Bulk(converted), Reply::Integer(had_producers), field_ttls] = reply.items()
        else {
            let reason = reply.as_error().unwrap_or_default();
            return Err(CliError::aborted(format!(
                "the target is too old for the key {name} (database {}): {reason}; leave it out with --exclude",
                origin.0
            )));
        };
        if *had_producers != 0 && !std::mem::replace(&mut self.has_warned_of_producers, true) {
            eprint_line(format_args!(
                "warning: the target cannot deduplicate XADD; the producer IDs of {name} and any \
                 other stream are not copied"
            ));
        }
        payload.clone_from(converted);
        let requests = field_ttls.items().chunks_exact(2).filter_map(|pair| {
            let (field, expires_at_ms) = (pair[0].as_bytes()?, pair[1].text()?);
            let args = [&b"HPEXPIREAT"[..], key, expires_at_ms.as_bytes(), b"FIELDS", b"1", field];
            Some(Request::for_key(key, *db, &args))
        });
        Ok(requests.collect())
    }
}

fn restore_request((db, key): &DbKey, dump: &Dump) -> Request {
    let ttl = dump.ttl_ms.to_string();
    let args = [&b"RESTORE"[..], key, ttl.as_bytes(), &dump.payload, b"REPLACE", b"ABSTTL"];
    Request::for_key(key, *db, &args[..args.len() - usize::from(!dump.is_absolute)])
}

/// A payload ends with its format version (2 bytes, little-endian) and a checksum (8 bytes).
fn payload_version(payload: &[u8]) -> u16 {
    payload.last_chunk::<10>().map_or(0, |end| u16::from_le_bytes([end[0], end[1]]))
}
