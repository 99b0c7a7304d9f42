//! A hierarchical navigable small world graph over the first vectors of a field.
//!
//! Vectors are only added, in the order of their IDs. One that has been removed stays, and searches
//! pass through it. The algorithms are those of Malkov and Yashunin, "Efficient and robust approximate
//! nearest neighbor search using Hierarchical Navigable Small World graphs" (2018).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io;

use hashbrown::HashTable;
use quoris_engine::types::prefetch;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::pages::Pages;
use super::store::Table;
use super::{GraphParameters, VectorId};
use crate::bit_set::BitSet;
use crate::cache::{CacheReader, CacheWriter};
use crate::error::Result;
use crate::work::Work;

const LAYER_MAX: usize = 16;
/// A larger `M` has the effect of this one, which bounds the memory of a vector.
const M_MAX: usize = 128;
/// The approximate size of an entry of [`Graph::upper_links`], without its links.
const UPPER_ENTRY_BYTES: usize = 56;

/// The positions in a row of [`Graph::rows`].
const LINK_COUNT: usize = 0;
const NEXT_TWIN: usize = 1;
const LINKS: usize = 2;

#[derive(Clone, Debug)]
pub(crate) struct Graph {
    /// The most links of a node in an upper layer. Layer 0 allows twice as many.
    pub m: usize,
    ef_construction: usize,
    /// Secret, because clients choose the vectors.
    seed: u64,
    /// The nodes, by their codes. Further vectors with the same code are *twins*, which would use up
    /// each other's links. They form a list that starts at the node, and ends with 0.
    nodes: HashTable<VectorId>,
    /// For each vector, its next twin and its links in layer 0.
    rows: Pages<VectorId>,
    upper_links: BTreeMap<(usize, VectorId), Box<[VectorId]>>,
    /// The top layer and a node in it.
    entry: Option<(usize, VectorId)>,
}

/// A node with its distance from some vector. Candidates are ordered by that distance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    /// Ordered like the `f32` from which it is made.
    distance: i32,
    node: VectorId,
}

impl Table {
    #[inline]
    fn candidate(&self, code: &[u8], node: VectorId) -> Candidate {
        let bits = self.codec.distance(code, self.codes.get(node)).to_bits().cast_signed();
        Candidate { distance: if bits < 0 { bits ^ i32::MAX } else { bits }, node }
    }

    /// Chooses up to `count` links from candidates in ascending order: those to which no chosen one is
    /// closer than the owner is. They lead in different directions, which keeps clusters connected.
    fn diverse(&self, candidates: Vec<Candidate>, count: usize) -> Vec<VectorId> {
        let mut links = Vec::with_capacity(count);
        for Candidate { distance, node } in candidates {
            let is_farther =
                |link: &VectorId| self.candidate(self.codes.get(node), *link).distance >= distance;
            if links.len() < count && links.iter().all(is_farther) {
                links.push(node);
            }
        }
        links
    }

    fn identity(&self, id: VectorId) -> &[u8] {
        self.codec.identity(self.codes.get(id))
    }
}

impl Graph {
    pub fn new(parameters: GraphParameters, seed: u64) -> Self {
        let m = parameters.m.clamp(2, M_MAX);
        Self {
            m,
            ef_construction: parameters.ef_construction.max(m),
            seed,
            nodes: HashTable::new(),
            rows: Pages::new(LINKS + 2 * m),
            upper_links: BTreeMap::new(),
            entry: None,
        }
    }

    /// The first ID that the graph lacks.
    pub fn end(&self) -> VectorId {
        self.rows.len() as VectorId
    }

    pub fn memory_bytes(&self) -> usize {
        self.rows.memory_bytes()
            + self.nodes.allocation_size()
            + self.upper_links.len() * (UPPER_ENTRY_BYTES + self.m * size_of::<VectorId>())
    }

    fn max_links(&self, layer: usize) -> usize {
        if layer == 0 { 2 * self.m } else { self.m }
    }

    #[inline]
    fn links(&self, layer: usize, node: VectorId) -> &[VectorId] {
        if layer > 0 {
            return self.upper_links.get(&(layer, node)).map_or(&[], |links| links);
        }
        let row = self.rows.get(node);
        &row[LINKS..][..row[LINK_COUNT] as usize]
    }

    fn set_links(&mut self, layer: usize, node: VectorId, links: &[VectorId]) {
        if layer > 0 {
            self.upper_links.insert((layer, node), links.into());
        } else {
            let row = self.rows.get_mut(node);
            row[LINK_COUNT] = links.len() as VectorId;
            row[LINKS..][..links.len()].copy_from_slice(links);
        }
    }

    /// Iterates over a node and its twins.
    fn twins(&self, node: VectorId) -> impl Iterator<Item = VectorId> {
        let mut previous = None;
        std::iter::from_fn(move || {
            let next =
                |previous| Some(self.rows.get(previous)[NEXT_TWIN]).filter(|next| *next != 0);
            previous = Some(previous.map_or(Some(node), next)?);
            previous
        })
    }

    /// Passes over the next vector, which no search will find.
    pub fn skip(&mut self) {
        self.rows.get_mut(self.end());
    }

    /// Records a node under its code. Returns the node that already has it, if there is one.
    fn register(&mut self, table: &Table, id: VectorId) -> Option<VectorId> {
        let (seed, identity) = (self.seed, table.identity(id));
        let hash = |id: &VectorId| xxh3_64_with_seed(table.identity(*id), seed);
        let entry = self.nodes.entry(hash(&id), |node| table.identity(*node) == identity, hash);
        Some(*entry.or_insert(id).get()).filter(|node| *node != id)
    }

    /// Adds the next vector.
    pub fn insert(&mut self, table: &Table, work: &mut Work<'_>) -> Result {
        let id = self.end();
        self.skip();
        if let Some(node) = self.register(table, id) {
            let next = std::mem::replace(&mut self.rows.get_mut(node)[NEXT_TWIN], id);
            self.rows.get_mut(id)[NEXT_TWIN] = next;
            return work.spend(500);
        }
        // Each layer has one in `m` nodes of the layer below, chosen by the hash.
        let (code, hash) = (table.codes.get(id), xxh3_64_with_seed(table.identity(id), self.seed));
        let top_layer = ((u64::MAX / hash.max(1)).ilog(self.m as u64) as usize).min(LAYER_MAX);
        // From the bottom up, so that no search descends through the new node.
        for layer in 0..=top_layer {
            let search = Search { graph: self, table, code, ef: self.ef_construction };
            let Some(nearest) = search.run(layer, |_| true, usize::MAX, work)? else { break };
            let links = table.diverse(nearest, self.max_links(layer));
            self.set_links(layer, id, &links);
            links.into_iter().for_each(|neighbor| self.add_link(table, layer, neighbor, id));
        }
        if self.entry.is_none_or(|(layer, _)| layer < top_layer) {
            self.entry = Some((top_layer, id));
        }
        Ok(())
    }

    fn add_link(&mut self, table: &Table, layer: usize, from: VectorId, to: VectorId) {
        let mut links = [self.links(layer, from), &[to]].concat();
        if links.len() > self.max_links(layer) {
            let code = table.codes.get(from);
            let mut candidates: Vec<_> =
                links.iter().map(|link| table.candidate(code, *link)).collect();
            candidates.sort_unstable();
            links = table.diverse(candidates, self.max_links(layer));
        }
        self.set_links(layer, from, &links);
    }

    /// Returns the eligible vectors of the `ef` nearest nodes that have any. Returns `None` if the
    /// traversal finds fewer nodes, or visits more than `visits_max`, as happens when the eligible
    /// vectors are far from the query.
    pub fn nearest(
        &self,
        table: &Table,
        code: &[u8],
        ef: usize,
        eligible: &BitSet,
        visits_max: usize,
        work: &mut Work<'_>,
    ) -> Result<Option<Vec<VectorId>>> {
        let eligible_of = |node| self.twins(node).filter(|id| eligible.contains(*id));
        let accepts = |node| eligible_of(node).next().is_some();
        let nearest = Search { graph: self, table, code, ef }.run(0, accepts, visits_max, work)?;
        let nearest = nearest.filter(|nearest| nearest.len() == ef);
        Ok(nearest.map(|nearest| nearest.iter().flat_map(|it| eligible_of(it.node)).collect()))
    }

    pub fn write(&self, out: &mut CacheWriter<'_>) -> io::Result<()> {
        self.rows.write(VectorId::to_le_bytes, out)?;
        out.array(self.nodes.iter().map(|node| node.to_le_bytes()))?;
        let mut upper = self.entry.map_or_else(Vec::new, |(layer, node)| vec![layer as u32, node]);
        for ((layer, node), links) in &self.upper_links {
            upper.extend([*layer as u32, *node, links.len() as u32].iter().chain(links));
        }
        out.array(upper.into_iter().map(u32::to_le_bytes))
    }

    /// Fills an empty graph.
    pub fn read(&mut self, table: &Table, input: &mut CacheReader<'_>) -> io::Result<()> {
        self.rows.read(VectorId::from_le_bytes, input)?;
        for node in input.array::<4, _, BitSet>(VectorId::from_le_bytes)?.iter() {
            self.register(table, node);
        }
        let upper: Vec<_> = input.array(u32::from_le_bytes)?;
        self.entry = upper.first_chunk().map(|[layer, node]| (*layer as usize, *node));
        let mut rest = upper.get(2..).unwrap_or_default();
        while let Some((&[layer, node, len], tail)) = rest.split_first_chunk() {
            self.set_links(layer as usize, node, &tail[..len as usize]);
            rest = &tail[len as usize..];
        }
        Ok(())
    }
}

/// A best-first search for the `ef` nodes nearest to `code`.
struct Search<'a> {
    graph: &'a Graph,
    table: &'a Table,
    code: &'a [u8],
    ef: usize,
}

impl Search<'_> {
    /// Descends greedily to a node of `layer`, unless the graph has no such layer.
    fn start(&self, layer: usize) -> Option<Candidate> {
        let (top_layer, entry) = self.graph.entry.filter(|(top_layer, _)| *top_layer >= layer)?;
        let mut start = self.table.candidate(self.code, entry);
        for upper_layer in (layer + 1..=top_layer).rev() {
            loop {
                let links = self.graph.links(upper_layer, start.node);
                links.iter().for_each(|link| self.table.prefetch(*link));
                match links.iter().map(|link| self.table.candidate(self.code, *link)).min() {
                    Some(closest) if closest < start => start = closest,
                    _ => break,
                }
            }
        }
        Some(start)
    }

    /// Returns the nodes of `layer` that `accepts` allows, nearest first. It passes through the others.
    fn run(
        &self,
        layer: usize,
        accepts: impl Fn(VectorId) -> bool,
        mut visits_left: usize,
        work: &mut Work<'_>,
    ) -> Result<Option<Vec<Candidate>>> {
        let Search { graph, table, code, ef } = *self;
        let Some(start) = self.start(layer) else { return Ok(None) };
        let is_near = |nearest: &BinaryHeap<Candidate>, candidate: Candidate| {
            nearest.len() < ef || nearest.peek().is_some_and(|last| candidate <= *last)
        };
        let (mut visited, mut unvisited) = (BitSet::default(), vec![start.node]);
        visited.words_mut(graph.rows.len().div_ceil(64));
        visited.insert(start.node);
        let (mut frontier, mut nearest) = (BinaryHeap::new(), BinaryHeap::new());
        loop {
            for candidate in unvisited.drain(..).map(|node| table.candidate(code, node)) {
                if is_near(&nearest, candidate) {
                    prefetch(graph.rows.get(candidate.node).as_ptr().cast::<u8>());
                    frontier.push(Reverse(candidate));
                    nearest.extend(accepts(candidate.node).then_some(candidate));
                    if nearest.len() > ef {
                        nearest.pop();
                    }
                }
            }
            let Some(Reverse(next)) = frontier.pop().filter(|next| is_near(&nearest, next.0))
            else {
                return Ok(Some(nearest.into_sorted_vec()));
            };
            for &link in graph.links(layer, next.node) {
                if !visited.contains(link) {
                    visited.insert(link);
                    // Requesting all the codes first lets their cache misses overlap.
                    table.prefetch(link);
                    unvisited.push(link);
                }
            }
            work.spend(50 + unvisited.len() * table.cost_ns())?;
            let Some(left) = visits_left.checked_sub(unvisited.len()) else { return Ok(None) };
            visits_left = left;
        }
    }
}
