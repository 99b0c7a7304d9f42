//! The vectors of one field.
//!
//! A write only stores a code. [Tasks](VectorTask) add the codes to the graph later, and searches scan
//! those that it lacks, so any older graph is correct.
//!
//! The ID of a removed vector is reused until a task has seen it. Once half of the IDs are unused,
//! tasks *rebuild* the field beside the one that answers searches, and the vectors get new IDs.
//!
//! A graph depends on the order of the insertions, so replicas can propose different candidates.

use std::io;
use std::sync::Arc;

use quoris_engine::types::prefetch;

use super::codes::Codec;
use super::distance::Probe;
use super::graph::Graph;
use super::pages::Pages;
use super::{VectorId, VectorSchema};
use crate::bit_set::BitSet;
use crate::cache::{CacheReader, CacheWriter};
use crate::error::Result;
use crate::work::Work;

/// Scanning fewer vectors is as fast as a traversal, so they get no graph.
const GRAPH_VECTORS_MIN: usize = 1024;
/// A task copies the parts of the graph that it changes, which pays off only for so many vectors.
const TASK_VECTORS_MIN: usize = 64;
const TASK_VECTORS_MAX: VectorId = 2048;

/// The least `EF_RUNTIME` of a query that sets none. Redis's default of 10, which clients also copy
/// into their schemas, misses about one neighbor in nine.
const DEFAULT_EF_MIN: usize = 64;

/// A scan requests the code of the vector that is this far ahead.
const PREFETCH_VECTORS: usize = 6;
const CACHE_LINE_BYTES: usize = 64;

/// The data of each ID.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    pub(super) codec: Codec,
    pub(super) codes: Pages<u8>,
    /// The exact vectors, unless they are read from their documents.
    copies: Option<Pages<u8>>,
}

impl Table {
    fn new(codec: Codec, schema: VectorSchema, has_copies: bool) -> Self {
        let copies = has_copies.then(|| Pages::new(schema.vector_bytes()));
        Table { codes: Pages::new(codec.code_bytes()), codec, copies }
    }

    fn end(&self) -> VectorId {
        self.codes.len() as VectorId
    }

    fn copy(&self, id: VectorId) -> Option<&[u8]> {
        self.copies.as_ref().map(|copies| copies.get(id))
    }

    fn set(&mut self, id: VectorId, code: &[u8], vector: &[u8]) {
        self.codes.get_mut(id).copy_from_slice(code);
        if let Some(copies) = &mut self.copies {
            copies.get_mut(id).copy_from_slice(vector);
        }
    }

    /// Appends a vector of another table.
    fn push(&mut self, other: &Table, id: VectorId) {
        self.set(self.end(), other.codes.get(id), other.copy(id).unwrap_or_default());
    }

    #[inline]
    pub fn prefetch(&self, id: VectorId) {
        self.codes.get(id).chunks(CACHE_LINE_BYTES).for_each(|line| prefetch(line.as_ptr()));
    }

    /// The estimated time to compare a code.
    pub fn cost_ns(&self) -> usize {
        20 + self.codec.code_bytes() / 10
    }

    fn memory_bytes(&self) -> usize {
        self.codes.memory_bytes() + self.copies.as_ref().map_or(0, Pages::memory_bytes)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Vectors {
    schema: VectorSchema,
    /// See [`Graph::new`].
    seed: u64,
    table: Table,
    graph: Option<Arc<Graph>>,
    /// The IDs that documents have.
    used: BitSet,
    used_count: usize,
    /// Tasks have seen the IDs below this.
    reusable_from: VectorId,
    /// No ID from `reusable_from` up to this is unused.
    unused_from: VectorId,
    rebuild: Option<Rebuild>,
    has_task: bool,
}

/// The next form of a field.
#[derive(Clone, Debug)]
pub(crate) struct Rebuild {
    /// The current ID of each of its vectors.
    sources: Arc<[VectorId]>,
    table: Table,
    graph: Option<Arc<Graph>>,
}

/// The vector of a query.
pub(crate) struct Target {
    probe: Probe,
    code: Vec<u8>,
}

impl Target {
    /// The exact distance to a vector.
    pub fn distance(&self, vector: &[u8], work: &mut Work<'_>) -> Result<f64> {
        work.spend(self.probe.cost_ns())?;
        Ok(self.probe.distance(vector))
    }

    /// Rounds to the precision of the field's distances.
    pub fn rounded(&self, distance: f64) -> f64 {
        self.probe.rounded(distance)
    }
}

impl Vectors {
    /// `is_stored_as_bytes` says that a document has each vector in the form of a query.
    pub fn new(schema: VectorSchema, is_stored_as_bytes: bool, seed: u64) -> Self {
        let codec = Codec::new(schema);
        let has_copies = !(is_stored_as_bytes && codec.is_quantized());
        Vectors {
            schema,
            seed,
            table: Table::new(codec, schema, has_copies),
            graph: None,
            used: BitSet::default(),
            used_count: 0,
            reusable_from: 0,
            unused_from: 0,
            rebuild: None,
            has_task: false,
        }
    }

    /// Stores a vector. If it is that of `previous`, an ID that has just been removed, it gets that ID
    /// again and keeps its place in the graph.
    pub fn add(&mut self, vector: &[u8], previous: Option<VectorId>) -> VectorId {
        if self.table.end() == 0 {
            self.table.codec.center_on(vector);
        }
        let (table, code) = (&self.table, self.table.codec.encode(vector));
        let is_equal =
            |id| table.codes.get(id) == code && table.copy(id).is_none_or(|it| it == vector);
        let id =
            previous.filter(|id| !self.used.contains(*id) && is_equal(*id)).unwrap_or_else(|| {
                self.unused_from = self.used.first_absent(self.unused_from.max(self.reusable_from));
                self.table.set(self.unused_from, &code, vector);
                self.unused_from
            });
        self.mark_used(id);
        id
    }

    /// For an ID of a store that was read from the cache.
    pub fn mark_used(&mut self, id: VectorId) {
        self.used.insert(id);
        self.used_count += 1;
    }

    pub fn remove(&mut self, id: VectorId) {
        assert!(self.used.remove(id), "a vector is removed once");
        self.used_count -= 1;
        if id >= self.reusable_from {
            self.unused_from = self.unused_from.min(id);
        }
    }

    pub fn used(&self) -> &BitSet {
        &self.used
    }

    /// `vector` must have the length that the schema requires.
    pub fn target(&self, vector: &[u8]) -> Target {
        Target { probe: Probe::new(self.schema, vector), code: self.table.codec.encode(vector) }
    }

    /// Returns the exact vector, unless only its document has it.
    pub fn copy(&self, id: VectorId) -> Option<&[u8]> {
        self.table.copy(id)
    }

    /// Returns a number for each vector that is not greater than its distance.
    pub fn lower_bounds(
        &self,
        ids: &[VectorId],
        target: &Target,
        work: &mut Work<'_>,
    ) -> Result<Vec<f64>> {
        let (table, mut bounds) = (&self.table, Vec::with_capacity(ids.len()));
        for (index, &id) in ids.iter().enumerate() {
            bounds.push(if table.codec.is_quantized() {
                work.spend(table.cost_ns())?;
                ids.get(index + PREFETCH_VECTORS).inspect(|ahead| table.prefetch(**ahead));
                target.rounded(table.codec.lower_bound(&target.code, table.codes.get(id)))
            } else {
                target.distance(table.copy(id).expect("short vectors are copied"), work)?
            });
        }
        Ok(bounds)
    }

    /// Returns a subset of `eligible` that probably has its `k` nearest vectors, or `None` if all must
    /// be compared. `ef` is the `EF_RUNTIME` of the query.
    pub fn candidates(
        &self,
        target: &Target,
        k: usize,
        ef: Option<usize>,
        eligible: &BitSet,
        work: &mut Work<'_>,
    ) -> Result<Option<Vec<VectorId>>> {
        let Some((graph, parameters)) = self.graph.as_ref().zip(self.schema.graph) else {
            return Ok(None);
        };
        let default_ef = parameters.ef_runtime.max(DEFAULT_EF_MIN).max(k.saturating_mul(2));
        let ef = ef.unwrap_or(default_ef).max(k).max(1);
        work.spend(3 * eligible.cost_ns())?;
        let lacking = || eligible.iter_from(graph.end());
        let count = eligible.len() - lacking().count();
        // A traversal visits about `ef * m` nodes, divided by the share that is eligible.
        let visits = ef.saturating_mul(graph.m).saturating_mul(graph.end() as usize) / count.max(1);
        if visits >= count {
            return Ok(None);
        }
        work.expect(visits * self.table.cost_ns())?;
        let nearest = graph.nearest(&self.table, &target.code, ef, eligible, count, work)?;
        Ok(nearest.map(|nearest| nearest.into_iter().chain(lacking()).collect()))
    }

    /// The memory for the vectors that documents have, and the rest.
    pub fn used_and_dead_bytes(&self) -> (usize, usize) {
        let bytes_of = |table: &Table, graph: &Option<Arc<Graph>>| {
            table.memory_bytes() + graph.as_ref().map_or(0, |graph| graph.memory_bytes())
        };
        let bytes = bytes_of(&self.table, &self.graph);
        let used = (bytes as u128 * self.used_count as u128 / u128::from(self.table.end().max(1)))
            as usize;
        (used, bytes - used + self.rebuild.as_ref().map_or(0, |it| bytes_of(&it.table, &it.graph)))
    }

    /// The first ID that the graph lacks.
    pub fn graph_end(&self) -> VectorId {
        self.graph.as_ref().map_or(0, |graph| graph.end())
    }

    fn needs_rebuild(&self) -> bool {
        let unused = self.table.end() as usize - self.used_count;
        unused > self.used_count && (unused >= TASK_VECTORS_MIN || self.used_count == 0)
    }

    /// Whether [`Vectors::begin_task`] has something to do. A rebuild may take `bytes_max`, and the
    /// graph grows only if `may_grow`.
    pub fn needs_task(&self, bytes_max: usize, may_grow: bool) -> bool {
        let lags = || {
            self.schema.graph.is_some()
                && self.used_count >= GRAPH_VECTORS_MIN
                && self.used.iter_from(self.graph_end()).nth(TASK_VECTORS_MIN - 1).is_some()
        };
        !self.has_task
            && match self.rebuild {
                Some(_) => true,
                None if self.needs_rebuild() => self.used_and_dead_bytes().0 <= bytes_max,
                None => may_grow && lags(),
            }
    }

    pub fn begin_task(&mut self) -> VectorTask {
        let rebuilds = self.rebuild.is_some() || self.needs_rebuild();
        self.reusable_from = match &self.rebuild {
            Some(_) => self.reusable_from,
            None if rebuilds => self.table.end(),
            None => self.table.end().min(self.graph_end() + TASK_VECTORS_MAX),
        };
        self.has_task = true;
        VectorTask { vectors: self.clone(), rebuilds }
    }

    /// Installs the outcome of the task. If that changes the IDs, returns the new one for each that
    /// was used.
    pub fn end_task(
        &mut self,
        outcome: &VectorOutcome,
        work: &mut Work<'_>,
    ) -> Result<Option<Vec<VectorId>>> {
        self.has_task = false;
        match outcome {
            VectorOutcome::Graph(graph) => self.graph = Some(Arc::clone(graph)),
            VectorOutcome::Rebuild(next)
                if next.graph.as_ref().is_some_and(|it| it.end() < next.table.end()) =>
            {
                self.rebuild = Some((**next).clone());
            }
            VectorOutcome::Rebuild(next) => return self.adopt((**next).clone(), work).map(Some),
        }
        Ok(None)
    }

    fn adopt(
        &mut self,
        Rebuild { sources, mut table, graph }: Rebuild,
        work: &mut Work<'_>,
    ) -> Result<Vec<VectorId>> {
        work.spend(100 * self.table.end() as usize)?;
        let mut ids = vec![0; self.table.end() as usize];
        (0..).zip(&*sources).for_each(|(new, old)| ids[*old as usize] = new);
        for old in self.used.iter_from(self.reusable_from) {
            ids[old as usize] = table.end();
            table.push(&self.table, old);
        }
        self.used = self.used.iter().map(|old| ids[old as usize]).collect();
        (self.table, self.graph, self.rebuild) = (table, graph, None);
        (self.reusable_from, self.unused_from) = (self.graph_end(), 0);
        Ok(ids)
    }

    pub fn write(&self, out: &mut CacheWriter<'_>) -> io::Result<()> {
        let Table { codec, codes, copies } = &self.table;
        out.array(codec.origin.iter().map(|x| x.to_le_bytes()))?;
        copies.iter().chain([codes]).try_for_each(|pages| pages.write(|byte| [byte], out))?;
        out.option(self.graph.as_deref(), Graph::write)
    }

    /// Fills an empty store. No ID is [used](Self::mark_used) yet.
    pub fn read(&mut self, input: &mut CacheReader<'_>) -> io::Result<()> {
        let Table { codec, codes, copies } = &mut self.table;
        codec.origin = input.array(f64::from_le_bytes)?;
        copies.iter_mut().chain([codes]).try_for_each(|pages| pages.read(|[byte]| byte, input))?;
        self.graph = input.option(|input| {
            let mut graph = self.empty_graph().expect("the definition is that of the cache");
            graph.read(&self.table, input).map(|()| Arc::new(graph))
        })?;
        self.reusable_from = self.graph_end();
        Ok(())
    }

    fn empty_graph(&self) -> Option<Graph> {
        self.schema.graph.map(|parameters| Graph::new(parameters, self.seed))
    }
}

/// Some of the work on the graph of a field, or on its rebuild.
#[derive(Debug)]
pub(crate) struct VectorTask {
    vectors: Vectors,
    rebuilds: bool,
}

#[derive(Debug)]
pub(crate) enum VectorOutcome {
    Graph(Arc<Graph>),
    Rebuild(Box<Rebuild>),
}

impl VectorTask {
    pub fn run(&self, work: &mut Work<'_>) -> Result<VectorOutcome> {
        let vectors = &self.vectors;
        if !self.rebuilds {
            let is_used = |id| vectors.used.contains(id);
            return self
                .extend(vectors.graph.as_deref(), &vectors.table, is_used, work)
                .map(VectorOutcome::Graph);
        }
        let mut next = vectors.rebuild.clone().map_or_else(|| self.begin_rebuild(work), Ok)?;
        if vectors.schema.graph.is_some() && next.sources.len() >= GRAPH_VECTORS_MIN {
            let is_used = |id| vectors.used.contains(next.sources[id as usize]);
            next.graph = Some(self.extend(next.graph.as_deref(), &next.table, is_used, work)?);
        }
        Ok(VectorOutcome::Rebuild(Box::new(next)))
    }

    fn begin_rebuild(&self, work: &mut Work<'_>) -> Result<Rebuild> {
        let Vectors { schema, table: current, used, .. } = &self.vectors;
        let mut table = Table::new(current.codec.clone(), *schema, current.copies.is_some());
        for id in used.iter() {
            work.spend(4 * current.cost_ns())?;
            table.push(current, id);
        }
        Ok(Rebuild { sources: used.iter().collect(), table, graph: None })
    }

    /// Returns a graph with further vectors of `table`.
    fn extend(
        &self,
        graph: Option<&Graph>,
        table: &Table,
        is_used: impl Fn(VectorId) -> bool,
        work: &mut Work<'_>,
    ) -> Result<Arc<Graph>> {
        work.expect(TASK_VECTORS_MIN * 100_000)?;
        let graph = graph.cloned().or_else(|| self.vectors.empty_graph());
        let mut graph = graph.expect("the field has a graph");
        for id in graph.end()..table.end().min(graph.end() + TASK_VECTORS_MAX) {
            if is_used(id) { graph.insert(table, work)? } else { graph.skip() }
        }
        Ok(Arc::new(graph))
    }
}
