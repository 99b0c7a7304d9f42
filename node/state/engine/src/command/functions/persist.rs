//! Snapshot format of function libraries.
//!
//! ```text
//! 0xF5 source                    one per library, in Redis's format, ordered by name
//! quoris-functions-manifest      the functions of all libraries; see `Manifest`
//! quoris-functions-version       version of the cluster-wide library set, in decimal
//! quoris-functions-loaded        one name in `loads_awaiting_request`
//! quoris-functions-deleted       one name in `deletes_awaiting_request`
//! ```
//!
//! The last two list libraries that were loaded or deleted through another shard before this shard
//! received the client's request; see [`super`].

use alloc::string::ToString as _;
use alloc::vec::Vec;

use super::library::{Function, LibraryHeader};
use super::{Functions, LibraryLoader, Manifest, ManifestBuilder};
use crate::command::scripting::{RegisteredFunction, ScriptHost};
use crate::keyspace::rdb::{FUNCTION, Input, RdbError, save_string};

const MANIFEST: &str = "quoris-functions-manifest";
const VERSION: &str = "quoris-functions-version";
const LOAD_AWAITING_REQUEST: &str = "quoris-functions-loaded";
const DELETE_AWAITING_REQUEST: &str = "quoris-functions-deleted";

impl Functions {
    /// Appends a record for each library.
    pub(crate) fn save(&self, out: &mut Vec<u8>) {
        for source in self.sources() {
            out.push(FUNCTION);
            save_string(source, out);
        }
    }

    fn manifest(&self) -> Manifest {
        let mut manifest = Manifest::default();
        for library in self.libraries() {
            let describe = |Function { name, description, script }: &Function| RegisteredFunction {
                name: name.clone(),
                description: description.clone(),
                flags: script.flags,
            };
            let sha = library.functions[0].script.sha;
            manifest.insert(sha, library.functions.iter().map(describe).collect());
        }
        manifest
    }

    /// Emits the manifest and the cluster synchronization state as auxiliary fields.
    pub(crate) fn save_fields(&self, emit: &mut dyn FnMut(&str, &[u8])) {
        if !self.libraries.is_empty() {
            emit(MANIFEST, &self.manifest().encode());
        }
        if self.version > 0 {
            emit(VERSION, self.version.to_string().as_bytes());
        }
        self.loads_awaiting_request
            .iter()
            .for_each(|name| emit(LOAD_AWAITING_REQUEST, name.as_bytes()));
        self.deletes_awaiting_request
            .iter()
            .for_each(|name| emit(DELETE_AWAITING_REQUEST, name.as_bytes()));
    }

    /// Loads an auxiliary field, after the libraries have been queued. Ignores unknown names.
    ///
    /// # Errors
    /// Fails if the value is not in the format that [`Functions::save_fields`] writes.
    pub(crate) fn load_field(&mut self, name: &str, value: &[u8]) -> Result<(), RdbError> {
        const CORRUPT: RdbError = RdbError::Corrupt("function metadata field");
        let text = || core::str::from_utf8(value).map_err(|_| CORRUPT);
        match name {
            MANIFEST => {
                let mut manifest = Manifest::read(Input::new(value))?;
                self.install_pending(&mut manifest).map_err(|_| CORRUPT)?;
            }
            VERSION => self.version = text()?.parse().map_err(|_| CORRUPT)?,
            LOAD_AWAITING_REQUEST => _ = self.loads_awaiting_request.insert(text()?.into()),
            DELETE_AWAITING_REQUEST => _ = self.deletes_awaiting_request.insert(text()?.into()),
            _ => {}
        }
        Ok(())
    }

    /// Queues a library from a snapshot. It becomes callable with the manifest field, or
    /// after [`Functions::load_pending`].
    pub(crate) fn restore(&mut self, source: &[u8]) {
        self.pending_sources.push(source.to_vec());
    }

    /// Runs the queued libraries, which a snapshot without a manifest has left.
    ///
    /// # Panics
    /// Panics if a library fails to load. It loaded when its log entry was applied, so continuing
    /// without it would make this replica diverge.
    pub(crate) fn load_pending(&mut self, host: &mut dyn ScriptHost) {
        let result = self.install_pending(&mut ManifestBuilder::new(host));
        result.expect("a previously loaded library must load again");
    }

    fn install_pending(&mut self, loader: &mut dyn LibraryLoader) -> crate::Result {
        let loads_awaiting_request = core::mem::take(&mut self.loads_awaiting_request);
        for source in core::mem::take(&mut self.pending_sources) {
            self.install(LibraryHeader::parse(&source)?.load(loader)?)?;
        }
        self.loads_awaiting_request = loads_awaiting_request;
        Ok(())
    }
}
