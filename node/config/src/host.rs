//! Derives per-node configurations for a process that runs several nodes.
//!
//! All nodes share one file. The first node uses its values unchanged, so raising `nodes` does not
//! affect that node's ports or data. Each further node uses the next ports and a subdirectory of
//! `dir`:
//!
//! ```text
//! nodes 3            port 7000   cluster-port 17000   dir
//! port 7000     ──►  port 7001   cluster-port 17001   dir/node-2
//! dir dir            port 7002   cluster-port 17002   dir/node-3
//! ```

use std::ops::RangeInclusive;
use std::path::PathBuf;

use super::access::number;
use super::error::{ConfigError, Place};
use super::table::index_of;
use super::{Config, Value};

/// Port directives that are incremented for each further node, unless they are 0.
const IN_A_ROW: [usize; 6] = [
    index_of("port"),
    index_of("cluster-port"),
    index_of("cluster-announce-port"),
    index_of("cluster-announce-bus-port"),
    index_of("tls-port"),
    index_of("cluster-announce-tls-port"),
];
const PORTS: [usize; 2] = [index_of("port"), index_of("tls-port")];
const DIR: usize = index_of("dir");

impl Config {
    /// Returns one configuration for each node of the process.
    ///
    /// # Errors
    /// Fails if there are several nodes and the client port is 0, or their port ranges overlap or
    /// exceed 65535.
    pub fn of_nodes(self) -> Result<Vec<Config>, ConfigError> {
        let count = self.nodes();
        if count > 1 {
            self.check_ports(count).map_err(|problem| {
                let place = self.file.clone().map_or(Place::Flags, |file| Place::File(file, 0));
                ConfigError { place, problem: format!("nodes: {problem}") }
            })?;
        }
        let others = (1..count).map(|place| self.of_node(place));
        let others: Vec<_> = others.collect();
        Ok(std::iter::once(self).chain(others).collect())
    }

    /// Returns the client ports of all nodes in this process, or `None` if it runs a single node.
    pub fn host_ports(&self) -> Option<RangeInclusive<u16>> {
        let first = self.main_port().wrapping_sub(self.place);
        (self.nodes() > 1).then(|| first..=first + (self.nodes() - 1))
    }

    fn check_ports(&self, count: u16) -> Result<(), String> {
        if self.main_port() == 0 {
            return Err("running several nodes requires a non-zero port".into());
        }
        let given = IN_A_ROW.map(|index| number(&self.values[index]) as u16);
        let mut given = given.into_iter().chain([self.bus_port()]);
        if let Some(first) = given.find(|first| first.checked_add(count - 1).is_none()) {
            return Err(format!("{count} consecutive ports starting at {first} exceed 65535"));
        }
        let taken = [("port", self.port()), ("tls-port", self.tls_port())];
        let taken = taken.into_iter().chain([("cluster-port", self.bus_port())]);
        let taken: Vec<_> = taken.filter(|(_, first)| *first != 0).collect();
        for (at, (name, first)) in taken.iter().enumerate() {
            let mut others = taken[..at].iter();
            if let Some((other, _)) = others.find(|(_, other)| other.abs_diff(*first) < count) {
                return Err(format!("the ranges of {count} ports starting at {other} and {name} overlap"));
            }
        }
        Ok(())
    }

    /// Returns the configuration of the node at the given zero-based position in the process.
    fn of_node(&self, place: u16) -> Config {
        let mut config = self.clone();
        config.place = place;
        for index in IN_A_ROW {
            if let Value::Number(port @ 1..) = &mut config.values[index] {
                *port += i64::from(place);
            }
        }
        let dir: PathBuf = self.dir().join(format!("node-{}", place + 1));
        config.set_directory(&dir);
        let differs = IN_A_ROW.into_iter().chain([DIR]);
        config.in_file = differs.map(|index| (index, self.values[index].clone())).collect();
        config
    }

    /// Returns the value that `CONFIG REWRITE` writes to the shared file, without per-node
    /// adjustments.
    pub(super) fn value_in_file(&self, index: usize) -> &Value {
        let other = self.in_file.iter().find(|(differing, _)| *differing == index);
        other.map_or(&self.values[index], |(_, value)| value)
    }

    /// Returns whether the directive is a client port in a multi-node process, where one node
    /// cannot change it alone.
    pub(super) fn has_its_place(&self, index: usize) -> bool {
        PORTS.contains(&index) && self.nodes() > 1
    }
}
