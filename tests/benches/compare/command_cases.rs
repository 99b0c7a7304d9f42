//! Turns the lines of `commands.txt` into requests, and creates the keys that they need.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{Context as _, Result, bail};
use quoris_resp::Reply;

use crate::pipeline::{Connection, Pipeline};

/// The most instances of a case in one round. A large key has enough elements for them.
pub const INSTANCES_MAX: usize = 1920;

const LIBRARY: &str = "#!lua name=new
    redis.register_function('increment', function(keys) return redis.call('INCR', keys[1]) end)
    redis.register_function{function_name = 'get', flags = {'no-writes'},
        callback = function(keys) return redis.call('GET', keys[1]) end}";

/// A line of `commands.txt`.
pub struct Case {
    pub requests: &'static str,
    preparation: Option<&'static str>,
    flags: Vec<Flag>,
}

/// An option of a case, as described in `commands.txt`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Flag {
    Small,
    Once,
    Keys,
    OneShard,
}

impl Case {
    pub fn all() -> Result<Vec<Case>> {
        let lines = include_str!("commands.txt").lines();
        lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(Case::parse).collect()
    }

    fn parse(line: &'static str) -> Result<Case> {
        let mut parts = line.split(" | ");
        let requests = parts.next().unwrap_or_default();
        let mut case = Case { requests, preparation: None, flags: Vec::new() };
        for option in parts {
            match option.split_once(' ').unwrap_or((option, "")) {
                ("small", "") => case.flags.push(Flag::Small),
                ("once", "") => case.flags.push(Flag::Once),
                ("keys", "") => case.flags.push(Flag::Keys),
                ("one-shard", "") => case.flags.push(Flag::OneShard),
                ("after", request) => case.preparation = Some(request),
                _ => bail!("unknown option in {line}"),
            }
        }
        Ok(case)
    }

    pub fn has(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    /// Whether an instance has several requests, which another client could disturb.
    pub fn is_sequence(&self) -> bool {
        self.requests.contains(" ; ")
    }

    /// The distinct keys of an instance, without their `#`.
    pub fn key_names(&self) -> BTreeSet<&'static str> {
        words(self.requests).filter_map(|word| word.strip_suffix('#')).collect()
    }

    /// Whether a server has the first command or subcommand.
    pub fn is_supported_by(&self, server: &mut Connection) -> Result<bool> {
        let name: Vec<&str> = words(self.requests).take(2).collect();
        let info = server.query(&["COMMAND", "INFO", name[0], &name.join("|")])?;
        let Some([command, subcommand]) = info.as_slice() else { bail!("COMMAND INFO: {info:?}") };
        let subcommands = command.as_slice().and_then(<[Reply]>::last).and_then(Reply::as_slice);
        Ok(subcommands.is_some_and(|it| it.is_empty() || !subcommand.is_null()))
    }
}

/// Splits a request at spaces, except between double quotes.
fn words(request: &str) -> impl Iterator<Item = &str> {
    let is_quoted = [false, true].into_iter().cycle();
    let parts = request.split('"').zip(is_quoted);
    let words = parts.flat_map(|(part, is_quoted)| part.split(move |c| c == ' ' && !is_quoted));
    words.filter(|word| !word.is_empty())
}

/// Returns the requests that undo the effects of all cases.
fn reset() -> Pipeline {
    let mut pipeline = Pipeline::default();
    pipeline.push(&["FLUSHALL", "SYNC"]);
    pipeline.push(&["CONFIG", "SET", "maxmemory-policy", "noeviction"]);
    pipeline.push(&["FUNCTION", "LOAD", "REPLACE", LIBRARY]);
    pipeline
}

fn query_bytes(connection: &mut Connection, request: &[&str]) -> Result<Vec<u8>> {
    let reply = connection.query(request)?;
    Ok(reply.as_bytes().with_context(|| format!("{request:?}: {reply:?}"))?.to_vec())
}

/// The fixtures and arguments of one size.
pub struct Size {
    elements: usize,
    /// The `DUMP` payload of each fixture.
    fixtures: BTreeMap<String, Vec<u8>>,
    /// The value of each placeholder that is a whole argument.
    arguments: BTreeMap<&'static str, Vec<u8>>,
}

impl Size {
    /// Creates the fixtures in Redis. The JSON document is an array of `objects`.
    pub fn generate(
        redis: &mut Connection,
        elements: usize,
        value_bytes: usize,
        objects: usize,
    ) -> Result<Size> {
        let mut rng = fastrand::Rng::with_seed(1);
        let value: String = (0..value_bytes).map(|_| rng.alphanumeric()).collect();
        redis.send(&reset())?;
        let script = include_str!("commands.lua");
        let names = redis.query(&["EVAL", script, "0", &elements.to_string(), &value])?;
        let mut fixtures = BTreeMap::new();
        for name in names.as_slice().with_context(|| format!("{names:?}"))? {
            let name = name.as_str().context("a key is a string")?;
            fixtures.insert(name.to_owned(), query_bytes(redis, &["DUMP", name])?);
        }
        let object = |id| {
            serde_json::json!({"id": id, "name": format!("customer {id}"), "active": true,
                "balance": id as f64 * 1.25, "tags": ["first", "second"], "note": "a\nb"})
        };
        let json = serde_json::to_vec(&(0..objects).map(object).collect::<Vec<_>>())?;
        let arguments = BTreeMap::from([
            ("<value>", value.into_bytes()),
            ("<json>", json),
            ("<payload>", fixtures["hash"].clone()),
            ("<library>", LIBRARY.into()),
            ("<functions>", query_bytes(redis, &["FUNCTION", "DUMP"])?),
        ]);
        Ok(Size { elements, fixtures, arguments })
    }

    /// Whether all instances use the same keys.
    pub fn is_large(&self) -> bool {
        self.elements > INSTANCES_MAX
    }

    fn key(&self, name: &str, instance: usize) -> String {
        format!("{name}:{}", if self.is_large() { 0 } else { instance })
    }

    /// Returns the given instances of `requests`.
    pub fn expand(&self, requests: &str, instances: Range<usize>) -> Pipeline {
        let mut pipeline = Pipeline::default();
        for number in instances {
            // The factor is coprime to the modulus, and the last element is never chosen.
            let element = (1 + (number * 47 + 4) % (self.elements - 1)).to_string();
            let argument = |word: &str| match (self.arguments.get(word), word.strip_suffix('#')) {
                (Some(argument), _) => argument.clone(),
                (None, Some(name)) => self.key(name, number).into(),
                (None, None) => {
                    let word = word.replace("<size>", &self.elements.to_string());
                    word.replace("<n>", &element).into()
                }
            };
            for request in requests.split(" ; ") {
                pipeline.push(&words(request).map(argument).collect::<Vec<_>>());
            }
        }
        pipeline
    }

    /// Replaces the data of a server with what `count` instances of a case need.
    pub fn prepare(&self, server: &mut Connection, case: &Case, count: usize) -> Result<()> {
        server.send(&reset())?;
        let mut pipeline = Pipeline::default();
        for name in case.key_names() {
            let Some(payload) = self.fixtures.get(name) else { continue };
            for number in 0..if self.is_large() { 1 } else { count } {
                pipeline.push(&[b"RESTORE", self.key(name, number).as_bytes(), b"0", payload]);
            }
        }
        for number in 0..if case.has(Flag::Keys) { self.elements } else { 0 } {
            pipeline.push(&["SET", &format!("key:{number}"), "value"]);
        }
        server.send(&pipeline)?;
        let Some(preparation) = case.preparation else { return Ok(()) };
        let has_own_keys = !self.is_large() && preparation.contains('#');
        server.send(&self.expand(preparation, 0..if has_own_keys { count } else { 1 }))
    }
}
