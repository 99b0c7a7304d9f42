//! Manifests: the functions that libraries register, as determined by the leader.
//!
//! Log entries and snapshots carry a manifest next to the sources, so that applying them needs no
//! interpreter. It is a sequence of libraries, with lengths and strings encoded as in RDB files:
//!
//! ```text
//! library    SHA-1 of the source (hexadecimal string) | function count | functions
//! function   name | flags (1 byte) | 0, or 1 and the description
//! ```

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;

use crate::command::scripting::{RegisteredFunction, Script, ScriptFlags, ScriptHost, Sha};
use crate::error::{CommandError, Result};
use crate::keyspace::rdb::{Input, RdbError, save_length, save_string};

const INCOMPLETE: CommandError = CommandError::fixed("ERR The library is not in the manifest");
const INVALID: CommandError = CommandError::fixed("ERR Invalid function manifest");

/// Determines the functions that a library registers.
pub(crate) trait LibraryLoader {
    /// # Errors
    /// Returns Redis's error if the library does not compile or its code fails.
    fn load(&mut self, library: &Rc<Script>) -> Result<Vec<RegisteredFunction>>;
}

/// The registered functions by the SHA-1 of their library.
#[derive(Default)]
pub(crate) struct Manifest(BTreeMap<Sha, Vec<RegisteredFunction>>);

impl Manifest {
    pub(super) fn insert(&mut self, library: Sha, functions: Vec<RegisteredFunction>) {
        self.0.insert(library, functions);
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (sha, functions) in &self.0 {
            save_string(&sha.hex(), &mut out);
            save_length(functions.len() as u64, &mut out);
            for RegisteredFunction { name, description, flags } in functions {
                save_string(name.as_bytes(), &mut out);
                out.extend([flags.to_byte(), description.is_some().into()]);
                description.iter().for_each(|text| save_string(text, &mut out));
            }
        }
        out
    }

    /// # Errors
    /// Fails if `bytes` is not the output of [`Manifest::encode`].
    pub(crate) fn decode(bytes: &[u8]) -> Result<Manifest> {
        Self::read(Input::new(bytes)).map_err(|_| INVALID)
    }

    pub(super) fn read(mut input: Input<'_>) -> Result<Manifest, RdbError> {
        const CORRUPT: RdbError = RdbError::Corrupt("function manifest");
        input.decompression_budget = 0;
        let mut manifest = Manifest::default();
        while !input.is_empty() {
            let sha = Sha::parse(&input.string()?).ok_or(CORRUPT)?;
            let mut functions = Vec::new();
            for _ in 0..input.length()? {
                let name = String::from_utf8(input.string()?.into_owned()).map_err(|_| CORRUPT)?;
                let [flags, has_description] = input.array()?;
                let description =
                    if has_description == 0 { None } else { Some(input.string()?.into_owned()) };
                let flags = ScriptFlags::from_byte(flags);
                functions.push(RegisteredFunction { name, description, flags });
            }
            manifest.insert(sha, functions);
        }
        Ok(manifest)
    }
}

impl LibraryLoader for Manifest {
    fn load(&mut self, library: &Rc<Script>) -> Result<Vec<RegisteredFunction>> {
        self.0.get(&library.sha).cloned().ok_or(INCOMPLETE)
    }
}

/// Runs libraries in the interpreter, and collects the results in a manifest.
pub(crate) struct ManifestBuilder<'h> {
    host: &'h mut dyn ScriptHost,
    pub manifest: Manifest,
}

impl<'h> ManifestBuilder<'h> {
    pub(crate) fn new(host: &'h mut dyn ScriptHost) -> Self {
        ManifestBuilder { host, manifest: Manifest::default() }
    }
}

impl LibraryLoader for ManifestBuilder<'_> {
    fn load(&mut self, library: &Rc<Script>) -> Result<Vec<RegisteredFunction>> {
        let failed = |action, reason| CommandError::text(format!("ERR Error {action}: {reason}"));
        self.host.compile(library).map_err(|reason| failed("compiling function", reason))?;
        let functions =
            self.host.load(library).map_err(|reason| failed("registering functions", reason))?;
        self.manifest.insert(library.sha, functions.clone());
        Ok(functions)
    }
}
