//! Generates keys of a given type and size. Every server gets the same bytes.

use std::ops::Range;
use std::sync::LazyLock;

use anyhow::{Result, ensure};

use crate::pipeline::{Connection, Pipeline};

/// Pipelines end at this size, so that they do not enlarge the buffers of a server.
const PIPELINE_BYTES: usize = 64 << 10;
const KEY_BYTES: usize = 16;
const ELEMENT_BYTES_MAX: usize = 500;
const TTL_SECONDS: &str = "100000";
const FIRST_STREAM_ID_MS: usize = 1_800_000_000_000;

/// The text from which elements are cut, so that they hardly compress.
static LETTERS: LazyLock<String> = LazyLock::new(|| {
    let mut rng = fastrand::Rng::with_seed(1);
    (0..1 << 20).map(|_| rng.alphabetic()).collect()
});

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    String,
    Hash,
    List,
    Set,
    SortedSet,
    Stream,
}

impl Type {
    pub const COLLECTIONS: [Type; 5] =
        [Type::Hash, Type::List, Type::Set, Type::SortedSet, Type::Stream];

    /// The reply of `TYPE`.
    pub fn name(self) -> &'static str {
        match self {
            Type::String => "string",
            Type::Hash => "hash",
            Type::List => "list",
            Type::Set => "set",
            Type::SortedSet => "zset",
            Type::Stream => "stream",
        }
    }

    /// The command that counts the elements of a key.
    fn count_command(self) -> &'static str {
        match self {
            Type::String => "EXISTS",
            Type::Hash => "HLEN",
            Type::List => "LLEN",
            Type::Set => "SCARD",
            Type::SortedSet => "ZCARD",
            Type::Stream => "XLEN",
        }
    }
}

/// The part of a value that has a TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    None,
    Key,
    /// Each field of a hash.
    Fields,
}

/// Numbered keys whose values have one type and size.
#[derive(Clone, Copy, Debug)]
pub struct DataSet {
    pub value_type: Type,
    /// The number of elements per key. A string has one.
    pub elements: usize,
    /// The lengths that the elements have in turn. In a hash or a stream, they are those of the
    /// values, and the fields have short names.
    pub element_bytes: &'static [usize],
    pub ttl: Ttl,
}

impl DataSet {
    pub const fn new(value_type: Type, elements: usize, element_bytes: &'static [usize]) -> Self {
        DataSet { value_type, elements, element_bytes, ttl: Ttl::None }
    }

    /// Creates the keys with the given numbers, each with as few requests as possible, and then
    /// verifies their lengths.
    pub fn create(&self, connection: &mut Connection, keys: Range<usize>) -> Result<()> {
        let write =
            |pipeline: &mut Pipeline, key| self.push_writes(pipeline, key, 0..self.elements);
        in_pipelines(keys.clone(), write, |pipeline| connection.send(pipeline))?;
        self.verify_lengths(connection, keys, self.elements)
    }

    /// Appends the elements with the given numbers to the first key, one per request, and then
    /// verifies its length.
    pub fn extend(&self, connection: &mut Connection, elements: Range<usize>) -> Result<()> {
        let write = |pipeline: &mut Pipeline, index: usize| {
            self.push_writes(pipeline, 0, index..index + 1);
        };
        in_pipelines(elements.clone(), write, |pipeline| connection.send(pipeline))?;
        self.verify_lengths(connection, 0..1, elements.end)
    }

    fn verify_lengths(
        &self,
        connection: &mut Connection,
        keys: Range<usize>,
        length: usize,
    ) -> Result<()> {
        let (command, expected) = (self.value_type.count_command(), format!(":{length}\r\n"));
        let check = |reply: &[u8]| {
            ensure!(reply == expected.as_bytes(), "{command} replied {}", reply.escape_ascii());
            Ok(())
        };
        let count = |pipeline: &mut Pipeline, key| pipeline.push(&[command, &self.key_name(key)]);
        in_pipelines(keys, count, |pipeline| connection.exchange(pipeline, check))
    }

    fn push_writes(&self, pipeline: &mut Pipeline, key: usize, elements: Range<usize>) {
        let (name, count) = (self.key_name(key), elements.len().to_string());
        let head: &[&str] = match (self.value_type, self.ttl) {
            (Type::String, _) => &["SET", &name],
            (Type::Hash, Ttl::Fields) => &["HSETEX", &name, "EX", TTL_SECONDS, "FIELDS", &count],
            (Type::Hash, _) => &["HSET", &name],
            (Type::List, _) => &["RPUSH", &name],
            (Type::Set, _) => &["SADD", &name],
            (Type::SortedSet, _) => &["ZADD", &name],
            (Type::Stream, _) => &["XADD", &name],
        };
        let mut request: Vec<String> = head.iter().copied().map(str::to_owned).collect();
        for index in elements {
            let element = self.element(key, index);
            match self.value_type {
                Type::String | Type::List | Type::Set => request.push(element),
                Type::Hash => request.extend([format!("field{index}"), element]),
                Type::SortedSet => request.extend([index.to_string(), element]),
                Type::Stream => {
                    let id = format!("{}-0", FIRST_STREAM_ID_MS + index);
                    pipeline.push(&[head, &[&id, "field", &element]].concat());
                }
            }
        }
        if self.value_type != Type::Stream {
            pipeline.push(&request);
        }
        if self.ttl == Ttl::Key {
            pipeline.push(&["EXPIRE", &name, TTL_SECONDS]);
        }
    }

    fn key_name(&self, key: usize) -> String {
        let prefix = self.value_type.name();
        format!("{prefix}:{key:0digits$}", digits = KEY_BYTES - prefix.len() - 1)
    }

    /// The index makes an element unique within its key, and the letters keep it from being stored
    /// as an integer.
    fn element(&self, key: usize, index: usize) -> String {
        let length = self.element_bytes[(key + index) % self.element_bytes.len()];
        let start = (key * 7919 + index * 503) % (LETTERS.len() - ELEMENT_BYTES_MAX);
        let digits = index.to_string();
        let letters = &LETTERS[start..][..length - digits.len()];
        digits + letters
    }
}

/// Calls `push` for each number, and `send` for each pipeline that is full or the last.
fn in_pipelines(
    numbers: Range<usize>,
    push: impl Fn(&mut Pipeline, usize),
    mut send: impl FnMut(&Pipeline) -> Result<()>,
) -> Result<()> {
    let mut pipeline = Pipeline::default();
    for number in numbers {
        push(&mut pipeline, number);
        if pipeline.size_bytes() >= PIPELINE_BYTES {
            send(&std::mem::take(&mut pipeline))?;
        }
    }
    send(&pipeline)
}
