//! Redis Functions: the libraries loaded by `FUNCTION LOAD`.
//!
//! Loading a library runs its source once, in an environment that offers little more than
//! `redis.register_function`. The leader records the registered functions in a [`Manifest`],
//! which the log and snapshots store with the source. Libraries are ordered by name, which makes
//! `FUNCTION LIST` identical on all replicas regardless of load order.
//!
//! A [`Change`] is applied to a copy, which replaces the original only on success. The copy is
//! cheap because it shares the libraries.
//!
//! # Clusters with several shards
//!
//! All shards have the same libraries. The topology group stores them with a version number, and
//! each shard's leader catches up with [`Functions::sync_to_version`]. Cluster-aware clients send
//! `FUNCTION LOAD` and `FUNCTION DELETE` to every shard, as Redis Cluster requires, so the change
//! can reach a shard through the topology group before the client's own request does. That request
//! must not fail with "already exists" or "not found". Two sets of library names handle this race:
//!
//! - `loads_awaiting_request`: loaded through another shard. Loading identical source here succeeds
//!   once.
//! - `deletes_awaiting_request`: deleted through another shard. Deleting it here succeeds once.

mod change;
mod library;
mod manifest;
mod persist;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;

use quoris_resp::Writer;

pub(crate) use self::change::{Change, ChangeReply};
pub(crate) use self::library::Library;
use self::manifest::LibraryLoader;
pub(crate) use self::manifest::{Manifest, ManifestBuilder};
use crate::command::scripting::Script;
use crate::error::Result;

/// Maximum number of names kept in `deletes_awaiting_request`.
const DELETES_AWAITING_REQUEST_MAX: usize = 1000;

/// The libraries of a shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct Functions {
    libraries: BTreeMap<String, Rc<Library>>,
    /// All functions by lowercase name, since function names are case-insensitive.
    by_name: BTreeMap<String, Rc<Script>>,
    /// Sources from a snapshot or an RDB file without a manifest, waiting for a script host.
    pending_sources: Vec<Vec<u8>>,
    /// Version of the cluster-wide library set that this shard has applied, or 0 if none.
    version: u64,
    pub(crate) loads_awaiting_request: BTreeSet<String>,
    pub(crate) deletes_awaiting_request: BTreeSet<String>,
}

impl Functions {
    /// Writes the `engines` section of `FUNCTION STATS`. Lua is the only engine.
    pub(crate) fn write_engines(&self, reply: &mut Writer<'_>) {
        reply.bulk(b"engines");
        reply.map(1);
        reply.bulk(b"LUA");
        reply.map(2);
        reply.bulk(b"libraries_count");
        reply.count(self.libraries().len());
        reply.bulk(b"functions_count");
        reply.count(self.function_count());
    }

    pub(crate) fn find(&self, name: &[u8]) -> Option<&Rc<Script>> {
        let name = core::str::from_utf8(name).ok()?;
        self.by_name.get(&name.to_ascii_lowercase())
    }

    /// Iterates over the libraries in name order.
    pub(crate) fn libraries(&self) -> impl ExactSizeIterator<Item = &Library> {
        self.libraries.values().map(Rc::as_ref)
    }

    pub(crate) fn function_count(&self) -> usize {
        self.by_name.len()
    }

    /// Iterates over the source of all libraries, in order.
    pub(crate) fn sources(&self) -> impl Iterator<Item = &[u8]> {
        let loaded = self.libraries.values().map(|library| &*library.source);
        loaded.chain(self.pending_sources.iter().map(Vec::as_slice))
    }

    /// Returns the version of the cluster-wide library set that this shard has applied.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Estimates the memory used, excluding the Lua interpreter.
    pub(crate) fn memory_bytes(&self) -> usize {
        let library_bytes = |library: &Rc<Library>| {
            let functions = library.functions.iter();
            let names = functions.map(|function| {
                let description = function.description.as_ref().map_or(0, Vec::len);
                size_of::<Script>() + 2 * function.name.len() + description
            });
            size_of::<Library>() + library.name.len() + library.source.len() + names.sum::<usize>()
        };
        self.libraries.values().map(library_bytes).sum()
    }

    /// Installs a library, replacing any library with the same name.
    ///
    /// # Errors
    /// Fails without changes if another library already registers one of its function names.
    fn install(&mut self, library: Library) -> Result {
        let old = self.libraries.get(&library.name).cloned();
        let is_own = |key: &str| {
            let mut functions = old.iter().flat_map(|old| &old.functions);
            functions.any(|function| function.name.eq_ignore_ascii_case(key))
        };
        for function in &library.functions {
            let key = function.name.to_ascii_lowercase();
            if self.by_name.contains_key(&key) && !is_own(&key) {
                return Err(library::function_exists(&function.name));
            }
        }
        self.uninstall(&library.name);
        for function in &library.functions {
            self.by_name.insert(function.name.to_ascii_lowercase(), Rc::clone(&function.script));
        }
        self.deletes_awaiting_request.remove(&library.name);
        self.libraries.insert(library.name.clone(), Rc::new(library));
        Ok(())
    }

    /// Removes a library and returns whether it existed.
    fn uninstall(&mut self, name: &str) -> bool {
        let Some(library) = self.libraries.remove(name) else { return false };
        for function in &library.functions {
            self.by_name.remove(&function.name.to_ascii_lowercase());
        }
        self.loads_awaiting_request.remove(name);
        true
    }

    /// Returns whether this exact library was loaded through another shard and not yet requested
    /// here.
    fn is_load_awaiting_request(&self, name: &str, source: &[u8]) -> bool {
        let has_same_source =
            self.libraries.get(name).is_some_and(|library| *library.source == *source);
        has_same_source && self.loads_awaiting_request.contains(name)
    }

    pub(crate) fn has_same_libraries(&self, other: &Functions) -> bool {
        self.sources().eq(other.sources())
    }

    /// Replaces the libraries with `version` of the cluster-wide library set. Returns false if that
    /// version or a later one is already installed. `is_local_origin` means that the change came
    /// from a client of this shard.
    ///
    /// # Errors
    /// Fails without changes if a library does not load.
    pub(crate) fn sync_to_version<'a>(
        &mut self,
        version: u64,
        is_local_origin: bool,
        sources: impl Iterator<Item = &'a [u8]>,
        loader: &mut dyn LibraryLoader,
    ) -> Result<bool> {
        if version <= self.version {
            return Ok(false);
        }
        let mut next = Functions {
            version,
            deletes_awaiting_request: self.deletes_awaiting_request.clone(),
            ..Self::default()
        };
        for source in sources {
            let header = library::LibraryHeader::parse(source)?;
            let existing =
                self.libraries.get(header.name()).filter(|existing| *existing.source == *source);
            let name = header.name().into();
            if if existing.is_some() {
                self.loads_awaiting_request.contains(&name)
            } else {
                !is_local_origin
            } {
                next.loads_awaiting_request.insert(name);
            }
            next.install(match existing {
                Some(existing) => Library::clone(existing),
                None => header.load(loader)?,
            })?;
        }
        let deleted = self.libraries.keys().filter(|name| !next.libraries.contains_key(*name));
        if is_local_origin {
            deleted.for_each(|name| _ = next.deletes_awaiting_request.remove(name));
        } else {
            next.deletes_awaiting_request.extend(deleted.cloned());
        }
        while next.deletes_awaiting_request.len() > DELETES_AWAITING_REQUEST_MAX {
            next.deletes_awaiting_request.pop_first();
        }
        *self = next;
        Ok(true)
    }

    /// Clears the cluster synchronization state but keeps the libraries.
    pub(crate) fn reset_cluster_state(&mut self) {
        self.version = 0;
        self.loads_awaiting_request.clear();
        self.deletes_awaiting_request.clear();
    }

    /// Records that a client has now sent this shard the load or delete for these libraries.
    pub(crate) fn mark_requested<'a>(&mut self, names: impl Iterator<Item = &'a [u8]>) {
        for name in names.filter_map(|name| core::str::from_utf8(name).ok()) {
            self.loads_awaiting_request.remove(name);
            self.deletes_awaiting_request.remove(name);
        }
    }
}
