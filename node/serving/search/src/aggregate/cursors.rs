//! The cursors of a coordinator: finished aggregations that clients read in pieces.

use std::collections::BTreeMap;

use quoris_resp::{Writer, excerpt};

use super::output::Aggregation;
use crate::arguments::Arguments;
use crate::error::{Error, Result, invalid};

const DEFAULT_COUNT: usize = 1000;
const IDLE_MS_MAX: usize = 300_000;
/// As in Redis.
const CURSORS_PER_INDEX_MAX: usize = 128;
const CURSORS_MAX: usize = 4096;

/// The arguments of `WITHCURSOR`.
#[derive(Clone, Copy, Debug)]
pub(super) struct CursorOptions {
    count: usize,
    idle_ms: u64,
}

impl CursorOptions {
    pub(super) fn parse(arguments: &mut Arguments<'_>) -> Result<Self> {
        let (mut count, mut idle_ms) = (DEFAULT_COUNT, IDLE_MS_MAX);
        loop {
            if arguments.accept("COUNT") {
                count = positive(arguments, "COUNT")?;
            } else if arguments.accept("MAXIDLE") {
                idle_ms = positive(arguments, "MAXIDLE")?.min(IDLE_MS_MAX);
            } else {
                return Ok(Self { count, idle_ms: idle_ms as u64 });
            }
        }
    }
}

fn positive(arguments: &mut Arguments<'_>, option: &str) -> Result<usize> {
    match arguments.integer(option)? {
        0 => Err(invalid!("Bad arguments for {option}: Value is outside acceptable bounds")),
        value => Ok(value),
    }
}

/// Who uses a cursor, and when. A cursor is visible only to the user and the index that opened it.
#[derive(Clone, Copy, Debug)]
pub struct CursorAccess<'a> {
    pub user: &'a [u8],
    /// Any identifier of the index that is the same for its aliases.
    pub index: &'a [u8],
    /// The time on any clock that does not go back.
    pub now_ms: u64,
}

/// The open cursors of one node.
#[derive(Debug)]
pub struct Cursors {
    open: BTreeMap<u64, Cursor>,
    random: fastrand::Rng,
}

#[derive(Debug)]
struct Cursor {
    user: Vec<u8>,
    index: Vec<u8>,
    options: CursorOptions,
    expire_at_ms: u64,
    result: Aggregation,
}

impl Cursors {
    /// `seed` must be random, so that an ID from another node or an earlier process is not found.
    pub fn new(seed: u64) -> Self {
        Self { open: BTreeMap::new(), random: fastrand::Rng::with_seed(seed) }
    }

    /// Writes the reply to `FT.AGGREGATE`. After `WITHCURSOR`, it keeps the rows that remain.
    ///
    /// # Errors
    /// Fails, and writes nothing, if that needs a cursor and too many are open, or if all cursors
    /// would take more than `bytes_max`.
    pub fn reply(
        &mut self,
        result: Aggregation,
        access: CursorAccess<'_>,
        bytes_max: usize,
        out: &mut Writer<'_>,
    ) -> Result {
        let Some(result) = result.write_unless_cursor(out) else { return Ok(()) };
        let options = result.cursor.expect("it has not been written");
        self.expire(access.now_ms);
        let of_index = self.open.values().filter(|cursor| cursor.index == access.index).count();
        if result.len() > options.count {
            if of_index >= CURSORS_PER_INDEX_MAX || self.open.len() >= CURSORS_MAX {
                return Err(invalid!("Too many cursors allocated for index"));
            }
            if self.memory_bytes() + result.memory_bytes() > bytes_max {
                return Err(invalid!(
                    "The cursors of this node are too large; delete some, or load fewer fields"
                ));
            }
        }
        // Some clients parse an ID as a signed 32-bit integer.
        let mut ids = std::iter::repeat_with(|| self.random.u64(1..1 << 31));
        let id = ids.find(|id| !self.open.contains_key(id)).expect("the sequence is endless");
        let (user, index) = (access.user.to_vec(), access.index.to_vec());
        let cursor = Cursor { user, index, options, expire_at_ms: 0, result };
        self.write_next(id, cursor, access.now_ms, out);
        Ok(())
    }

    /// Executes `FT.CURSOR READ`. `arguments` follow the index: `id [COUNT count]`. The count also
    /// applies to later reads.
    ///
    /// # Errors
    /// Fails, and writes nothing, if the arguments are invalid or there is no such cursor.
    pub fn read(
        &mut self,
        arguments: &[&[u8]],
        access: CursorAccess<'_>,
        out: &mut Writer<'_>,
    ) -> Result {
        let mut arguments = Arguments::new(arguments);
        let id = parse_id(arguments.next().unwrap_or_default())?;
        let count = if arguments.accept("COUNT") { arguments.integer("COUNT")? } else { 0 };
        if let Some(extra) = arguments.next() {
            return Err(invalid!("Unknown argument `{}`", excerpt(extra)));
        }
        let mut cursor = self.take(id, access).ok_or(Error::NoSuchCursor { is_read: true })?;
        if count > 0 {
            cursor.options.count = count;
        }
        self.write_next(id, cursor, access.now_ms, out);
        Ok(())
    }

    /// Executes `FT.CURSOR DEL`. The caller replies `OK`.
    ///
    /// # Errors
    /// Fails if there is no such cursor.
    pub fn delete(&mut self, id: &[u8], access: CursorAccess<'_>) -> Result {
        self.take(parse_id(id)?, access).map(drop).ok_or(Error::NoSuchCursor { is_read: false })
    }

    /// Frees the cursors that have been idle for too long, and returns their number. They are
    /// unreadable even before this call.
    pub fn expire(&mut self, now_ms: u64) -> usize {
        self.open.extract_if(.., |_, cursor| cursor.expire_at_ms <= now_ms).count()
    }

    pub fn count(&self) -> usize {
        self.open.len()
    }

    pub fn memory_bytes(&self) -> usize {
        self.open.values().map(|cursor| size_of::<Cursor>() + cursor.result.memory_bytes()).sum()
    }

    fn take(&mut self, id: u64, access: CursorAccess<'_>) -> Option<Cursor> {
        let cursor = self.open.get(&id)?;
        let is_visible = cursor.user == access.user
            && cursor.index == access.index
            && access.now_ms < cursor.expire_at_ms;
        if is_visible { self.open.remove(&id) } else { None }
    }

    fn write_next(&mut self, id: u64, mut cursor: Cursor, now_ms: u64, out: &mut Writer<'_>) {
        out.array(2);
        cursor.result.write(cursor.options.count, out);
        if cursor.result.len() == 0 {
            return out.integer(0);
        }
        out.integer(id.cast_signed());
        cursor.expire_at_ms = now_ms.saturating_add(cursor.options.idle_ms);
        self.open.insert(id, cursor);
    }
}

fn parse_id(text: &[u8]) -> Result<u64> {
    let id = crate::arguments::parse_integer(text);
    id.map(|id| id as u64).ok_or_else(|| invalid!("Bad cursor ID"))
}
