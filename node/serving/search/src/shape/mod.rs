//! The points and polygons of `GEOSHAPE` fields, and their relations.
//!
//! The plane and the sphere share all algorithms, which only ask on which [side](System::side) of a
//! line a vertex is. On the sphere, an edge is the shorter arc of a great circle. A polygon must fit
//! into a hemisphere, which decides what its inside is; it may cover a pole or the antimeridian.
//!
//! Validating and relating polygons can take quadratic time, so both draw on [`Work`].
//!
//! Source: <https://redis.io/docs/latest/develop/ai/search-and-query/indexing/geoindex/>.

mod polygon;
mod space;

use quoris_resp::{excerpt, parse_double};

use self::polygon::{Location, Polygon};
use self::space::Vertex;
pub(crate) use self::space::{Bounds, SYSTEMS, System};
use crate::error::{Error, Result, invalid};
use crate::work::Work;

/// Of one shape, and of all shapes of a query.
pub(crate) const VERTICES_MAX: usize = 10_000;
/// The memory of a parsed shape, for each vertex.
pub(crate) const VERTEX_BYTES: usize = 128;
/// The time to parse a byte.
pub(crate) const PARSE_NS: usize = 15;

/// Ordinary polygons with the most vertices take a fifth of this.
const VALIDATION_NS_MAX: usize = 250_000_000;

/// Of an indexed shape to that of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    Within,
    Contains,
    Intersects,
    Disjoint,
}

pub(crate) const RELATIONS: &[(&str, Relation)] = &[
    ("WITHIN", Relation::Within),
    ("CONTAINS", Relation::Contains),
    ("INTERSECTS", Relation::Intersects),
    ("DISJOINT", Relation::Disjoint),
];

#[derive(Debug)]
pub(crate) enum Shape {
    Point(Vertex),
    Polygon(Box<Polygon>),
}

impl Shape {
    /// Parses well-known text, in linear time. A ring may run in either direction, and need not
    /// repeat its first vertex. The result is yet to be [validated](Shape::validate).
    pub fn parse(system: System, text: &[u8]) -> Result<Self> {
        let after = |name: &[u8]| {
            let (start, rest) = text.trim_ascii_start().split_at_checked(name.len())?;
            start.eq_ignore_ascii_case(name).then_some(rest)
        };
        if let Some(rest) = after(b"POINT") {
            return parse_vertex(system, enclosed(rest)?).map(Shape::Point);
        }
        let rest = after(b"POLYGON").ok_or_else(|| invalid!("unknown geometry type"))?;
        let (mut rings, mut count) = (Vec::new(), 0);
        for ring in enclosed(rest)?.trim_ascii().split_inclusive(|byte| *byte == b')') {
            let ring = match ring.trim_ascii_start() {
                ring if rings.is_empty() => ring,
                [b',', ring @ ..] => ring,
                ring => return Err(expected("','", ring)),
            };
            let mut vertices = Vec::new();
            for pair in enclosed(ring)?.split(|byte| *byte == b',') {
                count += 1;
                if count > VERTICES_MAX {
                    return Err(invalid!(
                        "a shape must not have more than {VERTICES_MAX} vertices"
                    ));
                }
                vertices.push(parse_vertex(system, pair)?);
            }
            rings.push(vertices);
        }
        Polygon::new(system, &rings).map(|polygon| Shape::Polygon(Box::new(polygon)))
    }

    /// Fails for a polygon that is not valid by the rules of OGC's Simple Features.
    pub fn validate(&self, work: &mut Work<'_>) -> Result {
        match self {
            Shape::Point(_) => Ok(()),
            Shape::Polygon(polygon) => {
                let too_complex =
                    || invalid!("the polygon is too complex: too many of its edges are close");
                work.limited(VALIDATION_NS_MAX, too_complex, |work| polygon.validate(work))
            }
        }
    }

    pub fn vertex_count(&self) -> usize {
        match self {
            Shape::Point(_) => 1,
            Shape::Polygon(polygon) => polygon.vertex_count(),
        }
    }

    pub fn bounds(&self) -> Bounds {
        match self {
            Shape::Point(point) => Bounds::around([*point]),
            Shape::Polygon(polygon) => polygon.bounds,
        }
    }

    /// Both shapes must be valid, and in the same system. As in Redis, a point is not within a polygon
    /// on whose boundary it lies, and nothing is within a point.
    pub fn relates(&self, relation: Relation, other: &Shape, work: &mut Work<'_>) -> Result<bool> {
        use Shape::{Point, Polygon};
        Ok(match (relation, self, other) {
            (Relation::Contains, ..) => other.relates(Relation::Within, self, work)?,
            (Relation::Disjoint, ..) => !self.relates(Relation::Intersects, other, work)?,
            (Relation::Within, _, Point(_)) => false,
            (Relation::Within, Point(point), Polygon(polygon)) => {
                polygon.locate(*point, work)? == Location::Inside
            }
            (Relation::Within, Polygon(inner), Polygon(outer)) => inner.is_within(outer, work)?,
            (Relation::Intersects, Point(left), Point(right)) => left == right,
            (Relation::Intersects, Point(point), Polygon(polygon))
            | (Relation::Intersects, Polygon(polygon), Point(point)) => {
                polygon.locate(*point, work)? != Location::Outside
            }
            (Relation::Intersects, Polygon(left), Polygon(right)) => {
                left.intersects(right, work)?
            }
        })
    }
}

/// Removes the parentheses around a text.
fn enclosed(text: &[u8]) -> Result<&[u8]> {
    match text.trim_ascii() {
        [b'(', inner @ .., b')'] => Ok(inner),
        text => Err(expected("parentheses", text)),
    }
}

fn parse_vertex(system: System, text: &[u8]) -> Result<Vertex> {
    let words = text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    let mut numbers = words.map(parse_double);
    match (numbers.next(), numbers.next(), numbers.next()) {
        (Some(Some(x)), Some(Some(y)), None) => system.vertex(x, y),
        _ => Err(expected("two coordinates", text)),
    }
}

fn expected(what: &str, text: &[u8]) -> Error {
    invalid!("Expected {what} at '{}'", excerpt(&text[..text.len().min(64)]))
}
