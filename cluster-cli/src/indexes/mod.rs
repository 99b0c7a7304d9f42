//! Reads and creates the definitions of search indexes, on Quoris or Redis. They are in no RDB file,
//! so `restore`, `import` and `export` copy them separately from the keys. A spelling dictionary is
//! handled as an [`Index`] that has only words. Redis cannot list its dictionaries.

mod definition;
mod info;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use quoris_diagnostics::status::{info_number, parse_info};
use quoris_resp::Reply;
use quoris_topology::{Dictionary, IndexRecord, Synonym};
use quoris_types::ReplyCode;

use self::definition::Definition;
pub use self::info::UNREPORTED;
use crate::{
    args::selection::Selection,
    connect::{
        Connection, ReplyExt as _,
        connection::{is_transient, is_unknown_command},
    },
    error::{CliError, CliResult},
};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// This many words of the maximum length fit into one change of the topology.
const WORDS_PER_COMMAND: usize = 500;

/// See [`IndexServer::validate`].
const PROBE_FIELD: &str = "quoris-end-of-schema";

type Arguments = Vec<Vec<u8>>;
/// Pairs of a group and one of its words.
type Synonyms = BTreeSet<(Vec<u8>, Vec<u8>)>;

/// An error reply that a retry would not change.
#[derive(Clone, Debug)]
pub struct Refused(pub String);

/// The outer error means that the server is unreachable.
pub type Answer<T = ()> = CliResult<Result<T, Refused>>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexName {
    is_dictionary: bool,
    db: u16,
    name: Vec<u8>,
}

impl IndexName {
    /// The name in the target of a copy.
    pub fn mapped(&self, selection: &Selection) -> IndexName {
        IndexName { db: selection.map_database(self.db), ..self.clone() }
    }
}

impl fmt::Display for IndexName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_dictionary { "spelling dictionary" } else { "search index" };
        write!(out, "{kind} {}", self.name.escape_ascii())?;
        if self.db == 0 { Ok(()) } else { write!(out, " of database {}", self.db) }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Index {
    /// The arguments of `FT.CREATE` that follow the name.
    arguments: Arguments,
    aliases: BTreeSet<Vec<u8>>,
    synonyms: Synonyms,
    /// Empty unless it is a dictionary.
    words: BTreeSet<Vec<u8>>,
}

impl Index {
    fn idle_limit(&self) -> Option<Duration> {
        let mut values = self.arguments.windows(2).filter(|pair| pair[0] == b"TEMPORARY");
        values.find_map(|pair| str::from_utf8(&pair[1]).ok()?.parse().ok()).map(Duration::from_secs)
    }

    /// The index that covers the same keys in the target of a copy. `None` if `--rename` moves only
    /// some keys out of a prefix.
    pub fn mapped(self, selection: &Selection) -> Option<Index> {
        if !self.words.is_empty() {
            return Some(self);
        }
        let Some(definition) = Definition::parse(&self.arguments) else {
            return selection.keeps_names().then_some(self);
        };
        let arguments = definition.map_prefixes(|prefix| selection.map_prefix(prefix))?;
        Some(Index { arguments, ..self })
    }
}

pub type Indexes = BTreeMap<IndexName, Index>;

/// For each index that cannot be copied, the reason.
pub type Refusals = BTreeMap<IndexName, String>;

pub fn from_records(records: &[IndexRecord], dictionaries: &[Dictionary]) -> Indexes {
    let convert = |record: &IndexRecord| {
        let arguments = record.arguments.iter().map(|it| it.0.clone()).collect();
        let aliases = record.aliases.iter().map(|it| it.0.clone()).collect();
        let synonyms = record
            .synonyms
            .iter()
            .map(|Synonym(word, group)| (group.0.clone(), word.0.clone()))
            .collect();
        (
            IndexName { is_dictionary: false, db: record.db, name: record.name.0.clone() },
            Index { arguments, aliases, synonyms, ..Index::default() },
        )
    };
    let dictionaries = dictionaries
        .iter()
        .map(|it| dictionary(it.db, it.name.0.clone(), it.words().map(<[u8]>::to_vec).collect()));
    records.iter().map(convert).chain(dictionaries).collect()
}

fn dictionary(db: u16, name: Vec<u8>, words: BTreeSet<Vec<u8>>) -> (IndexName, Index) {
    (IndexName { is_dictionary: true, db, name }, Index { words, ..Index::default() })
}

/// The indexes of a server.
#[derive(Debug, Default)]
pub struct Catalog {
    pub indexes: Indexes,
    /// The indexes whose definitions are not understood.
    pub unreadable: Refusals,
    /// Redis before 8.10 cannot list aliases.
    pub lacks_aliases: bool,
}

impl Catalog {
    pub fn names(&self) -> impl Iterator<Item = &IndexName> {
        self.indexes.keys().chain(self.unreadable.keys())
    }

    /// The fields that the listed index of this name needs to become equal to `wanted`.
    fn fields_to_add(&self, name: &IndexName, wanted: &Index) -> Result<Arguments, Refused> {
        let existing = self.indexes.get(name).and_then(|it| Definition::parse(&it.arguments));
        let definitions = existing.zip(Definition::parse(&wanted.arguments));
        definitions.and_then(|(existing, wanted)| existing.fields_to_add(&wanted)).ok_or_else(
            || {
                Refused(
                    "the target defines it differently; FT.DROPINDEX there allows the copy".into(),
                )
            },
        )
    }

    fn contains(&self, name: &IndexName) -> bool {
        self.indexes.contains_key(name) || self.unreadable.contains_key(name)
    }

    fn aliases(&self, name: &IndexName) -> BTreeSet<Vec<u8>> {
        self.indexes.get(name).map(|index| index.aliases.clone()).unwrap_or_default()
    }
}

/// A connection for `FT.*` commands. A transient error reply counts as an unreachable server.
pub struct IndexServer {
    connection: Connection,
    is_quoris: bool,
    db: u16,
}

impl IndexServer {
    pub fn new(connection: Connection, is_quoris: bool) -> Self {
        IndexServer { connection, is_quoris, db: 0 }
    }

    /// Returns the error reply if the server has no search, or denies the listing.
    pub async fn list(&mut self) -> Answer<Catalog> {
        let command: &[u8] = if self.is_quoris { b"FT._DEFINITIONS" } else { b"FT._LIST" };
        let reply = match self.call(0, &[command]).await? {
            Ok(reply) => reply,
            Err(error) => return Ok(Err(error)),
        };
        let mut catalog = Catalog::default();
        for item in reply.items() {
            if self.is_quoris {
                let (name, index) =
                    parse_definition(item).ok_or_else(|| self.malformed_listing())?;
                catalog.indexes.insert(name, index);
            } else if let Some(name) = item.as_bytes() {
                self.describe(name, &mut catalog).await?;
            }
        }
        if self.is_quoris {
            catalog.indexes.extend(self.list_dictionaries().await?);
        }
        Ok(Ok(catalog))
    }

    /// Searches the temporary ones among `indexes` so often that they do not expire. Ends only if there
    /// are none.
    pub async fn keep_alive(mut self, indexes: Indexes) {
        let temporary =
            indexes.iter().filter_map(|(name, index)| Some((name, index.idle_limit()?)));
        let temporary: Vec<_> = temporary.collect();
        let Some(limit) = temporary.iter().map(|(_, limit)| *limit).min() else { return };
        loop {
            for (IndexName { db, name, .. }, _) in &temporary {
                _ = self.call(*db, &[b"FT.SEARCH", name, b"*", b"LIMIT", b"0", b"0"]).await;
            }
            tokio::time::sleep(limit / 4).await;
        }
    }

    /// Asks a Quoris node. One that refuses is of a release without dictionaries.
    async fn list_dictionaries(&mut self) -> CliResult<Indexes> {
        let reply = self.call(0, &[b"FT._DEFINITIONS", b"DICTIONARIES"]).await?;
        let parse = |item: &Reply| {
            let [db, name, words] = item.items() else { return None };
            let (db, name) = (db.as_integer()?.try_into().ok()?, name.as_bytes()?.to_vec());
            Some(dictionary(db, name, strings(words).collect()))
        };
        reply
            .iter()
            .flat_map(Reply::items)
            .map(parse)
            .collect::<Option<_>>()
            .ok_or_else(|| self.malformed_listing())
    }

    fn malformed_listing(&self) -> CliError {
        let server = self.connection.endpoint();
        CliError::aborted(format!("{server} sent a malformed reply to FT._DEFINITIONS"))
    }

    /// The number of indexes and dictionaries of Quoris, including the indexes that [`IndexServer::list`]
    /// omits because the user may not read their keys.
    pub async fn count(&mut self) -> CliResult<usize> {
        if !self.is_quoris {
            return Ok(0);
        }
        let info = self.call(0, &[b"INFO", b"search"]).await?.map(|reply| parse_info(&reply));
        let indexes = info.ok().and_then(|info| info_number(&info, "search_number_of_indexes"));
        Ok(indexes.unwrap_or(0) + self.list_dictionaries().await?.len())
    }

    /// Adds an index of Redis, which has them only in database 0.
    async fn describe(&mut self, name: &[u8], catalog: &mut Catalog) -> CliResult {
        let key = IndexName { is_dictionary: false, db: 0, name: name.to_vec() };
        let arguments = match self.call(0, &[b"FT.INFO", name]).await? {
            Ok(reply) => info::to_arguments(&reply).map_err(|error| error.to_string()),
            Err(Refused(error)) if is_missing_index(&error) => return Ok(()),
            Err(Refused(error)) => Err(format!("FT.INFO: {error}")),
        };
        let aliases = self.call(0, &[b"FT.ALIASLIST", name]).await?;
        catalog.lacks_aliases |= aliases.is_err();
        let aliases = aliases.iter().flat_map(strings).collect();
        let synonyms = match self.call(0, &[b"FT.SYNDUMP", name]).await? {
            Ok(reply) => Ok(parse_synonyms(&reply)),
            Err(Refused(error)) if is_unknown_command(&error) => Ok(Synonyms::new()),
            Err(Refused(error)) => Err(format!("FT.SYNDUMP: {error}")),
        };
        match arguments.and_then(|arguments| {
            Ok(Index { arguments, aliases, synonyms: synonyms?, ..Index::default() })
        }) {
            Ok(index) => drop(catalog.indexes.insert(key, index)),
            Err(reason) => drop(catalog.unreadable.insert(key, reason)),
        }
        Ok(())
    }

    /// Checks whether [`Self::apply`] can copy an index to a server that lists `existing`.
    ///
    /// A Quoris node is asked whether it accepts the definition, except for its `FILTER`, without
    /// creating it. A last field without a type makes the command fail, and is named in the error
    /// only if everything before it is valid.
    pub async fn validate(
        &mut self,
        name: &IndexName,
        index: &Index,
        existing: &Catalog,
    ) -> Answer {
        if !self.is_quoris {
            return Ok(match name.db {
                1.. => Err(Refused("the target has indexes only in database 0".into())),
                0 if existing.contains(name) => existing.fields_to_add(name, index).map(drop),
                0 => Ok(()),
            });
        }
        if name.is_dictionary {
            return Ok(self.call(name.db, &[b"FT.DICTDUMP", &name.name]).await?.map(drop));
        }
        let arguments = [&index.arguments[..], &[PROBE_FIELD.into()]].concat();
        let error = self.create(name, arguments).await?.err();
        Ok(error.filter(|error| !error.0.contains(PROBE_FIELD)).map_or(Ok(()), Err))
    }

    /// Gives the server the indexes, aliases and synonyms of `wanted`, replacing those with the same
    /// names, and verifies that it lists them. `previous` is what an earlier call has copied: what it has
    /// beyond `wanted` is removed. No key is deleted.
    ///
    /// An index that Redis had before the first call is extended but never replaced, because it can
    /// have [options](UNREPORTED) that no copy carries.
    pub async fn apply(&mut self, wanted: &Indexes, previous: &Indexes) -> CliResult<Refusals> {
        self.remove_outdated(wanted, previous).await?;
        let refuse_all =
            |error: String| wanted.keys().map(|it| (it.clone(), error.clone())).collect();
        let before = match self.list().await? {
            Ok(catalog) => catalog,
            Err(Refused(error)) => return Ok(refuse_all(error)),
        };
        let mut refusals = Refusals::new();
        for (name, index) in wanted {
            // A server reports a definition in its own spelling, so an earlier copy counts too.
            let is_equal = |other: &Indexes| {
                other.get(name).is_some_and(|other| other.arguments == index.arguments)
            };
            // Only a new index loses synonyms.
            let has_outdated_synonyms =
                previous.get(name).is_some_and(|old| !old.synonyms.is_subset(&index.synonyms));
            let exists = before.contains(name);
            let answer = if name.is_dictionary {
                self.set_words(name, &index.words).await?
            } else if has_outdated_synonyms {
                self.replace(name, index, &before).await?
            } else if exists && (is_equal(&before.indexes) || is_equal(previous)) {
                Ok(())
            } else if exists && !self.is_quoris {
                match before.fields_to_add(name, index) {
                    Ok(fields) => self.add_fields(name, &fields).await?,
                    // The index has been dropped and created again on the source.
                    Err(_) if previous.contains_key(name) => {
                        self.replace(name, index, &before).await?
                    }
                    Err(error) => Err(error),
                }
            } else {
                self.replace(name, index, &before).await?
            };
            let answer = if answer.is_ok() {
                self.add_synonyms(name, &index.synonyms).await?
            } else {
                answer
            };
            if let Err(error) = answer {
                refusals.insert(name.clone(), error.0);
            }
        }
        for (name, index) in wanted {
            if !refusals.contains_key(name)
                && let Err(error) =
                    self.add_aliases(name, &(&index.aliases - &before.aliases(name))).await?
            {
                refusals.insert(name.clone(), error.0);
            }
        }
        let after = match self.list().await? {
            Ok(catalog) => catalog,
            Err(Refused(error)) => return Ok(refuse_all(error)),
        };
        for (name, index) in wanted.iter().filter(|(name, _)| !name.is_dictionary) {
            let has_aliases = after.lacks_aliases || index.aliases.is_subset(&after.aliases(name));
            if !(after.contains(name) && has_aliases) {
                let reason = || "the target does not list it with all aliases".to_owned();
                refusals.entry(name.clone()).or_insert_with(reason);
            }
        }
        Ok(refusals)
    }

    async fn remove_outdated(&mut self, wanted: &Indexes, previous: &Indexes) -> CliResult {
        for (name, old) in previous {
            let commands: Vec<[&[u8]; 2]> = match wanted.get(name) {
                Some(new) => {
                    let removed = old.aliases.difference(&new.aliases);
                    removed.map(|alias| [&b"FT.ALIASDEL"[..], alias]).collect()
                }
                None if name.is_dictionary => {
                    let answer = self.change_words(b"FT.DICTDEL", name, &old.words).await?;
                    answer.map_err(|Refused(error)| self.refused_update(name, &error))?;
                    continue;
                }
                None => vec![[b"FT.DROPINDEX", &name.name]],
            };
            for command in commands {
                if let Err(Refused(error)) = self.call(name.db, &command).await?
                    && !is_missing_index(&error)
                {
                    return Err(self.refused_update(name, &error));
                }
            }
        }
        Ok(())
    }

    fn refused_update(&self, name: &IndexName, error: &str) -> CliError {
        let server = self.connection.endpoint();
        CliError::unfinished(format!("{server} refused to update the {name}: {error}"))
    }

    /// Makes a dictionary have exactly these words.
    async fn set_words(&mut self, name: &IndexName, wanted: &BTreeSet<Vec<u8>>) -> Answer {
        if name.db > 0 && !self.is_quoris {
            return Ok(Err(Refused("the target's databases share their dictionaries".into())));
        }
        // Before Redis 8, a missing dictionary is an error.
        let existing = self.call(name.db, &[b"FT.DICTDUMP", &name.name]).await?;
        let existing: BTreeSet<_> = existing.iter().flat_map(strings).collect();
        match self.change_words(b"FT.DICTDEL", name, &(&existing - wanted)).await? {
            Ok(()) => self.change_words(b"FT.DICTADD", name, &(wanted - &existing)).await,
            refused => Ok(refused),
        }
    }

    async fn change_words(
        &mut self,
        verb: &[u8],
        name: &IndexName,
        words: &BTreeSet<Vec<u8>>,
    ) -> Answer {
        for chunk in words.iter().map(Vec::as_slice).collect::<Vec<_>>().chunks(WORDS_PER_COMMAND) {
            if let Err(error) = self.call(name.db, &[&[verb, &name.name], chunk].concat()).await? {
                return Ok(Err(error));
            }
        }
        Ok(Ok(()))
    }

    /// Creates an index. If `existing` has one with that name, the new one takes over its aliases.
    async fn replace(&mut self, name: &IndexName, index: &Index, existing: &Catalog) -> Answer {
        if existing.contains(name) {
            if let Err(error) = self.validate(name, index, &Catalog::default()).await? {
                return Ok(Err(error));
            }
            if let Err(error) = self.call(name.db, &[b"FT.DROPINDEX", &name.name]).await? {
                return Ok(Err(error));
            }
        }
        match self.create(name, index.arguments.clone()).await? {
            Ok(()) => self.add_aliases(name, &existing.aliases(name)).await,
            refused => Ok(refused),
        }
    }

    async fn create(&mut self, name: &IndexName, arguments: Arguments) -> Answer {
        let mut command: Vec<&[u8]> = vec![b"FT.CREATE", &name.name];
        command.extend(arguments.iter().map(Vec::as_slice));
        Ok(self.call(name.db, &command).await?.map(drop))
    }

    async fn add_fields(&mut self, name: &IndexName, fields: &[Vec<u8>]) -> Answer {
        if fields.is_empty() {
            return Ok(Ok(()));
        }
        let mut command: Vec<&[u8]> = vec![b"FT.ALTER", &name.name, b"SCHEMA", b"ADD"];
        command.extend(fields.iter().map(Vec::as_slice));
        Ok(self.call(name.db, &command).await?.map(drop))
    }

    /// Adds those that the index lacks.
    async fn add_synonyms(&mut self, name: &IndexName, wanted: &Synonyms) -> Answer {
        if wanted.is_empty() {
            return Ok(Ok(()));
        }
        let existing = self.call(name.db, &[b"FT.SYNDUMP", &name.name]).await?;
        let existing = existing.map(|it| parse_synonyms(&it)).unwrap_or_default();
        let missing: Vec<_> = wanted.difference(&existing).collect();
        for pairs in missing.chunk_by(|left, right| left.0 == right.0) {
            let mut command: Vec<&[u8]> = vec![b"FT.SYNUPDATE", &name.name, &pairs[0].0];
            command.extend(pairs.iter().map(|(_, word)| &word[..]));
            if let Err(error) = self.call(name.db, &command).await? {
                return Ok(Err(Refused(format!("synonyms: {}", error.0))));
            }
        }
        Ok(Ok(()))
    }

    async fn add_aliases(&mut self, name: &IndexName, aliases: &BTreeSet<Vec<u8>>) -> Answer {
        for alias in aliases {
            if let Err(error) = self.call(name.db, &[b"FT.ALIASUPDATE", alias, &name.name]).await? {
                return Ok(Err(Refused(format!("alias {}: {}", alias.escape_ascii(), error.0))));
            }
        }
        Ok(Ok(()))
    }

    async fn call(&mut self, db: u16, command: &[&[u8]]) -> Answer<Reply> {
        if db != self.db {
            if let refused @ Err(_) = self.send(&[b"SELECT", db.to_string().as_bytes()]).await? {
                return Ok(refused);
            }
            self.db = db;
        }
        self.send(command).await
    }

    async fn send(&mut self, command: &[&[u8]]) -> Answer<Reply> {
        match self.connection.call_binary(command, COMMAND_TIMEOUT).await? {
            Reply::Error(error)
                if is_transient(&error)
                    || ReplyCode::of(&error) == Some(ReplyCode::ChangeInDoubt) =>
            {
                let (server, name) = (self.connection.endpoint(), command[0].escape_ascii());
                Err(CliError::unreachable(format!("{server} refused {name}: {error}")))
            }
            Reply::Error(error) => Ok(Err(Refused(error))),
            reply => Ok(Ok(reply)),
        }
    }
}

/// Parses an element of the reply to `FT._DEFINITIONS`.
fn parse_definition(reply: &Reply) -> Option<(IndexName, Index)> {
    let [db, arguments, aliases, rest @ ..] = reply.items() else { return None };
    let mut arguments = strings(arguments);
    let name = IndexName {
        is_dictionary: false,
        db: db.as_integer()?.try_into().ok()?,
        name: arguments.next()?,
    };
    let synonyms = rest.first().map(parse_synonyms).unwrap_or_default();
    Some((
        name,
        Index {
            arguments: arguments.collect(),
            aliases: strings(aliases).collect(),
            synonyms,
            ..Index::default()
        },
    ))
}

/// Parses the reply to `FT.SYNDUMP`.
fn parse_synonyms(reply: &Reply) -> Synonyms {
    let words = reply
        .items()
        .as_chunks()
        .0
        .iter()
        .filter_map(|[word, groups]| Some((word.as_bytes()?, groups)));
    words.flat_map(|(word, groups)| strings(groups).map(|group| (group, word.to_vec()))).collect()
}

fn strings(list: &Reply) -> impl Iterator<Item = Vec<u8>> {
    list.items().iter().filter_map(Reply::as_bytes).map(<[u8]>::to_vec)
}

/// Whether the error says that an index or an alias does not exist. The text depends on the release.
fn is_missing_index(error: &str) -> bool {
    let error = error.to_ascii_lowercase();
    ["unknown index", "no such index", "not found", "does not exist"]
        .iter()
        .any(|text| error.contains(text))
}
