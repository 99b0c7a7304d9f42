//! A polygon with holes: its validity, and its relations to points and to other polygons.

use std::array::from_fn;
use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::space::{Bounds, Edge, System, Vertex, cross, dot, minus};
use crate::error::{Error, Result, invalid};
use crate::work::Work;

/// This many consecutive edges share a bounding box.
const RUN_EDGES: usize = 16;
const RUN_NS: usize = 4;
const EDGE_NS: usize = 40;
/// The least cosine of the angle between a spherical polygon's center and any of its vertices.
const COSINE_MIN: f64 = 0.01;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Location {
    Inside,
    OnRing(usize),
    Outside,
}

#[derive(Debug)]
pub(crate) struct Polygon {
    system: System,
    /// In the order of their rings.
    edges: Vec<Edge>,
    /// For each run of edges.
    runs: Vec<Bounds>,
    /// Its product with any point of the polygon is positive.
    center: Vertex,
    pub(super) bounds: Bounds,
}

type Edges<'a> = std::iter::Flatten<std::vec::IntoIter<&'a [Edge]>>;

fn flaw(what: &str) -> Error {
    invalid!("invalid geometry: Geometry has {what}")
}

impl Polygon {
    pub(super) fn new(system: System, rings: &[Vec<Vertex>]) -> Result<Self> {
        let mut edges = Vec::with_capacity(rings.iter().map(Vec::len).sum());
        for (ring, vertices) in rings.iter().enumerate() {
            let (start, ends) = (edges.len(), vertices.iter().cycle().skip(1));
            let pairs = vertices.iter().zip(ends).filter(|(from, to)| from != to);
            edges.extend(pairs.map(|(&from, &to)| Edge { from, to, ring }));
            if edges.len() < start + 3 {
                return Err(flaw("too few points"));
            }
        }
        if edges.is_empty() {
            return Err(flaw("too few points"));
        }
        let vertices = || edges.iter().map(|edge| edge.from);
        let (mut bounds, mut center) = (Bounds::around(vertices()), [0.0, 0.0, 1.0]);
        if system == System::Spherical {
            center = system.middle(bounds.min, bounds.max);
            if !vertices().all(|vertex| dot(vertex, center) >= COSINE_MIN) {
                return Err(invalid!("a spherical polygon must fit well into a hemisphere"));
            }
            // The surface is at most this far above the convex hull of the vertices.
            let height = vertices().map(|vertex| 1.0 - dot(vertex, center)).fold(0.0, f64::max);
            bounds = bounds.widened(height);
        }
        let runs = edges.chunks(RUN_EDGES).map(|run| {
            Bounds::around(
                run.iter().map(|edge| system.bounds(edge)).flat_map(|it| [it.min, it.max]),
            )
        });
        Ok(Polygon { system, runs: runs.collect(), edges, center, bounds })
    }

    pub(super) fn vertex_count(&self) -> usize {
        self.edges.len()
    }

    /// Returns the edges of the runs whose boxes pass `test`.
    fn edges_where(
        &self,
        test: impl Fn(&Bounds) -> bool,
        work: &mut Work<'_>,
    ) -> Result<Edges<'_>> {
        let runs = self.runs.iter().zip(self.edges.chunks(RUN_EDGES));
        let runs: Vec<_> = runs.filter(|(bounds, _)| test(bounds)).map(|(_, run)| run).collect();
        let edges: usize = runs.iter().map(|run| run.len()).sum();
        work.spend(EDGE_NS * (1 + edges) + RUN_NS * self.runs.len())?;
        Ok(runs.into_iter().flatten())
    }

    fn edges_near(&self, edge: &Edge, work: &mut Work<'_>) -> Result<Edges<'_>> {
        let bounds = self.system.bounds(edge);
        self.edges_where(move |run| run.overlaps(&bounds), work)
    }

    /// Rings must not cross or touch themselves. They may touch each other at points, unless that
    /// divides the inside. Holes must be in the outer ring, and not in each other.
    pub(super) fn validate(&self, work: &mut Work<'_>) -> Result {
        let rings: Vec<_> = self.edges.chunk_by(|left, right| left.ring == right.ring).collect();
        // Rings that touch, directly or through others, have the same group.
        let mut groups: Vec<_> = (0..rings.len()).collect();
        let mut contacts = BTreeMap::<_, Vec<usize>>::new();
        for edge in &self.edges {
            let mut touching = vec![edge.ring];
            for other in self.edges_near(edge, work)?.filter(|other| !std::ptr::eq(*other, edge)) {
                let is_touched = other.to != edge.from && self.system.touches(other, edge.from);
                if is_touched && other.ring == edge.ring || self.system.crosses(edge, other) {
                    return Err(flaw("invalid self-intersections"));
                }
                touching.extend(is_touched.then_some(other.ring));
            }
            if touching.len() > 1 {
                contacts.entry(edge.from.map(f64::to_bits)).or_insert(touching);
            }
            if contacts.len() >= rings.len() {
                return Err(flaw("disconnected interior"));
            }
        }
        for touching in contacts.values() {
            for ring in &touching[1..] {
                work.spend(groups.len())?;
                let (kept, joined) = (groups[touching[0]], groups[*ring]);
                if kept == joined {
                    return Err(flaw("disconnected interior"));
                }
                groups.iter_mut().filter(|group| **group == joined).for_each(|group| *group = kept);
            }
        }
        'holes: for hole in &rings[1..] {
            for edge in *hole {
                for point in [edge.from, self.system.middle(edge.from, edge.to)] {
                    if self.locate_without(Some(edge.ring), point, work)? == Location::Inside {
                        continue 'holes;
                    }
                }
            }
            return Err(flaw("interior rings that are outside or nested"));
        }
        Ok(())
    }

    pub(super) fn locate(&self, point: Vertex, work: &mut Work<'_>) -> Result<Location> {
        self.locate_without(None, point, work)
    }

    /// Counts the edges that a ray from the point crosses. On the sphere, the ray ends at the antipode.
    fn locate_without(
        &self,
        ring: Option<usize>,
        point: Vertex,
        work: &mut Work<'_>,
    ) -> Result<Location> {
        if dot(point, self.center) <= 0.0 {
            return Ok(Location::Outside);
        }
        let direction = match self.system {
            System::Flat => [1.0, 0.0, 0.0],
            System::Spherical if point[2].abs() < 0.5 => cross([0.0, 0.0, 1.0], point),
            System::Spherical => cross([1.0, 0.0, 0.0], point),
        };
        let up = cross(point, direction);
        let height = |vertex| dot(up, minus(vertex, point));
        let is_reached = |Bounds { min, max }: &Bounds| {
            let corner = |first: &Vertex, second: &Vertex| {
                from_fn(|axis| if up[axis] > 0.0 { first[axis] } else { second[axis] })
            };
            height(corner(min, max)) <= 0.0 && height(corner(max, min)) >= 0.0
        };
        let mut is_inside = false;
        for edge in self.edges_where(is_reached, work)?.filter(|edge| Some(edge.ring) != ring) {
            if self.system.touches(edge, point) {
                return Ok(Location::OnRing(edge.ring));
            }
            let ends_above = height(edge.to) > 0.0;
            if (height(edge.from) > 0.0) != ends_above {
                is_inside ^= match self.system.side(edge, point) {
                    Ordering::Equal => dot(direction, minus(edge.from, point)) > 0.0,
                    side => side.is_gt() == ends_above,
                };
            }
        }
        Ok(if is_inside { Location::Inside } else { Location::Outside })
    }

    pub(super) fn intersects(&self, other: &Polygon, work: &mut Work<'_>) -> Result<bool> {
        let system = self.system;
        if self.locate(other.edges[0].from, work)? != Location::Outside
            || other.locate(self.edges[0].from, work)? != Location::Outside
        {
            return Ok(true);
        }
        for ours in self.edges_where(|run| run.overlaps(&other.bounds), work)? {
            if other.edges_near(ours, work)?.any(|theirs| {
                system.touches(ours, theirs.from)
                    || system.touches(theirs, ours.from)
                    || system.crosses(ours, theirs)
            }) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The boundaries may touch or coincide.
    pub(super) fn is_within(&self, outer: &Polygon, work: &mut Work<'_>) -> Result<bool> {
        let mut fills_hole = true;
        for edge in &self.edges {
            let Some(locations) = outer.locate_edge(edge, work)? else { return Ok(false) };
            if locations.contains(&Location::Outside) {
                return Ok(false);
            }
            fills_hole &=
                locations.iter().all(|location| matches!(location, Location::OnRing(1..)));
        }
        for edge in outer.edges_where(|run| run.overlaps(&self.bounds), work)? {
            if self.locate_edge(edge, work)?.is_none_or(|parts| parts.contains(&Location::Inside)) {
                return Ok(false);
            }
        }
        Ok(!fills_hole)
    }

    /// Cuts an edge of another polygon at the vertices of this one, and locates each part. Returns
    /// `None` if it crosses an edge.
    fn locate_edge(&self, edge: &Edge, work: &mut Work<'_>) -> Result<Option<Vec<Location>>> {
        let mut cuts = vec![edge.from, edge.to];
        for ours in self.edges_near(edge, work)? {
            if self.system.crosses(edge, ours) {
                return Ok(None);
            }
            cuts.extend(Some(ours.from).filter(|vertex| self.system.touches(edge, *vertex)));
        }
        let progress = |cut: &Vertex| dot(minus(*cut, edge.from), minus(edge.to, edge.from));
        cuts.sort_unstable_by(|left, right| progress(left).total_cmp(&progress(right)));
        cuts.dedup();
        let middles = cuts.windows(2).map(|ends| self.system.middle(ends[0], ends[1]));
        middles.map(|middle| self.locate(middle, work)).collect::<Result<_>>().map(Some)
    }
}
