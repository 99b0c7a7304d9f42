//! Executes geospatial searches and returns or stores the results.
//!
//! The search shape is covered with geohash cells, each of which is a range of scores in the sorted
//! set. The members in those ranges are then filtered by their exact distance.

use alloc::vec::Vec;
use core::cmp::Ordering;

use quoris_resp::Writer;

use super::query::{Order, Query, SearchArea, SearchSyntax};
use super::{write_distance, write_point};
use crate::command::Args;
use crate::command::context::{ReadCx, WriteCx};
use crate::command::growth::SORTED_SET_OVERHEAD;
use crate::commands::sorted_sets::store_or_delete;
use crate::error::{OUT_OF_MEMORY, Result};
use crate::types::geohash::{BoundingBox, Point, Shape, cover};
use crate::types::{ScoredMember, SortedSet, SortedSetLimits};

/// Results of a search.
#[derive(Debug, Default)]
struct Results {
    /// All member names, concatenated to avoid an allocation per result.
    names: Vec<u8>,
    matches: Vec<Match>,
}

/// A matching member.
#[derive(Clone, Copy, Debug)]
struct Match {
    /// Offset of the member's name in [`Results::names`].
    name_start: usize,
    name_len: usize,
    score: f64,
    distance_m: f64,
}

impl Results {
    fn name(&self, matched: &Match) -> &[u8] {
        &self.names[matched.name_start..matched.name_start + matched.name_len]
    }

    /// The approximate memory in use, including spare capacity. Equal on all replicas.
    fn bytes(&self) -> usize {
        2 * (self.names.len() + self.matches.len() * SORTED_SET_OVERHEAD)
    }

    fn push(&mut self, name: &[u8], score: f64, distance_m: f64) {
        let name_start = self.names.len();
        self.names.extend_from_slice(name);
        self.matches.push(Match { name_start, name_len: name.len(), score, distance_m });
    }

    /// Sorts the results and keeps the first `count`.
    fn sort(&mut self, order: Order, count: usize) {
        let compare = Self::comparator(order);
        self.keep_first(order, count);
        self.matches.sort_by(compare);
    }

    /// Keeps the first `count` results in the given order, without sorting them.
    fn keep_first(&mut self, order: Order, count: usize) {
        if count < self.matches.len() {
            self.matches.select_nth_unstable_by(count, Self::comparator(order));
            self.matches.truncate(count);
        }
    }

    fn comparator(order: Order) -> impl Fn(&Match, &Match) -> Ordering {
        // Ties keep the order in which they were found.
        move |left, right| {
            let by_distance = left.distance_m.total_cmp(&right.distance_m);
            let by_distance = match order {
                Order::Nearest => by_distance,
                Order::Farthest => by_distance.reverse(),
            };
            by_distance.then_with(|| left.name_start.cmp(&right.name_start))
        }
    }
}

/// Runs a read-only search.
pub(super) fn run_read_only(
    cx: &ReadCx<'_>,
    args: Args<'_>,
    reply: &mut Writer<'_>,
    syntax: SearchSyntax,
) -> Result {
    let set = cx.get::<SortedSet>(&cx.key(&args, 1))?;
    let query = Query::parse(&args, set, syntax)?;
    write_results(set, &query, reply.remaining(), reply)
}

/// Runs a search that may store its results. `source_index` is the argument index of the sorted
/// set.
pub(super) fn run_with_store(
    cx: &mut WriteCx<'_>,
    args: Args<'_>,
    reply: &mut Writer<'_>,
    syntax: SearchSyntax,
    source_index: usize,
) -> Result {
    let set = cx.get::<SortedSet>(&cx.key(&args, source_index))?;
    let query = Query::parse(&args, set, syntax)?;
    let Some(destination) = query.destination else {
        return write_results(set, &query, cx.memory_budget(), reply);
    };
    let limits = SortedSetLimits::new(cx.settings(), cx.hasher());
    let mut stored = SortedSet::default();
    if let (Some(set), Some(area)) = (set, query.area) {
        let results = search(set, &area, &query, cx.memory_budget())?;
        let sizes = results.matches.iter().map(|matched| matched.name_len + SORTED_SET_OVERHEAD);
        cx.charge(sizes.sum())?;
        for matched in &results.matches {
            let distance = matched.distance_m / area.unit_m;
            let score = if destination.store_distances { distance } else { matched.score };
            stored.insert(results.name(matched), score, &limits);
        }
    }
    reply.count(stored.len());
    let event =
        if syntax == SearchSyntax::SearchStore { "geosearchstore" } else { "georadiusstore" };
    store_or_delete(cx, &cx.key(&args, destination.key_index), stored, event);
    Ok(())
}

fn write_results(
    set: Option<&SortedSet>,
    query: &Query,
    working_memory: usize,
    reply: &mut Writer<'_>,
) -> Result {
    let (Some(set), Some(area)) = (set, query.area) else {
        reply.array(0);
        return Ok(());
    };
    let results = search(set, &area, query, working_memory)?;
    let enabled_details = [query.with_distance, query.with_hash, query.with_point]
        .into_iter()
        .filter(|enabled| *enabled);
    let detail_count = enabled_details.count();
    reply.array(results.matches.len());
    for matched in &results.matches {
        if detail_count > 0 {
            reply.array(1 + detail_count);
        }
        reply.bulk(results.name(matched));
        if query.with_distance {
            write_distance(reply, matched.distance_m / area.unit_m);
        }
        if query.with_hash {
            reply.integer(matched.score as i64);
        }
        if query.with_point {
            write_point(reply, Point::from_score(matched.score));
        }
    }
    Ok(())
}

/// Returns the matching members, sorted and limited as the query specifies.
///
/// # Errors
/// `-OOM` if the candidates take more than `working_memory` bytes.
fn search(
    set: &SortedSet,
    area: &SearchArea,
    query: &Query,
    working_memory: usize,
) -> Result<Results> {
    let count = query.count.unwrap_or(usize::MAX);
    // `COUNT` without `ANY` selects the nearest members.
    let nearest = (query.count.is_some() && !query.any).then_some(Order::Nearest);
    let order = query.order.or(nearest);
    let limit = match order {
        _ if query.any => CollectLimit::First(count),
        Some(Order::Nearest) => CollectLimit::Nearest(count),
        _ => CollectLimit::All,
    };
    let mut results = Collector::new(area, limit).collect(set, working_memory)?;
    if let Some(order) = order {
        results.sort(order, count);
    }
    Ok(results)
}

/// How many of the members within the shape must be collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CollectLimit {
    All,
    /// The first N matches found.
    First(usize),
    /// At least the nearest N matches.
    Nearest(usize),
}

/// Collects the members within a shape.
struct Collector<'t> {
    area: &'t SearchArea,
    limit: CollectLimit,
    /// Prunes points that are outside the shape or too far to be among the nearest.
    bounds: BoundingBox,
    results: Results,
}

impl<'t> Collector<'t> {
    fn new(area: &'t SearchArea, limit: CollectLimit) -> Self {
        let bounds = match area.shape {
            Shape::Circle { radius_m } => BoundingBox::around_circle(area.center, radius_m),
            Shape::Rectangle { .. } => BoundingBox::unbounded(area.center),
        };
        Collector { area, limit, bounds, results: Results::default() }
    }

    fn collect(mut self, set: &SortedSet, working_memory: usize) -> Result<Results> {
        // The first span is the cell around the center, which holds the nearest members.
        for span in cover(&self.area.shape, self.area.center) {
            if self.bounds.excludes_all(&span) {
                continue;
            }
            let first = set.partition_point(|score| score < span.from);
            let mut elements = set.iter_ranks(first, set.len());
            while !self.is_done()
                && let Some(element) = elements.next().filter(|element| element.score < span.to)
            {
                self.visit(&element);
                if self.results.bytes() > working_memory {
                    return Err(OUT_OF_MEMORY);
                }
            }
        }
        Ok(self.results)
    }

    fn is_done(&self) -> bool {
        matches!(self.limit, CollectLimit::First(count) if self.results.matches.len() >= count)
    }

    fn visit(&mut self, element: &ScoredMember<'_>) {
        let SearchArea { center, shape, .. } = *self.area;
        let point = Point::from_score(element.score);
        if self.bounds.excludes(point) {
            return;
        }
        let Some(distance_m) = shape.distance_within_m(center, point) else { return };
        self.results.push(element.member(), element.score, distance_m);
        if let CollectLimit::Nearest(count) = self.limit
            && self.results.matches.len() >= count.saturating_mul(2).max(16)
        {
            self.shrink_radius(count);
        }
    }

    /// Keeps the nearest `count` results and shrinks the search radius to the farthest of them.
    fn shrink_radius(&mut self, count: usize) {
        self.results.keep_first(Order::Nearest, count);
        let distances = self.results.matches.iter().map(|matched| matched.distance_m);
        let farthest_m = distances.fold(0.0, f64::max);
        self.bounds = BoundingBox::around_circle(self.area.center, farthest_m);
    }
}
