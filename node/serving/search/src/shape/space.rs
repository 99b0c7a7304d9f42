//! Vertices, edges and bounding boxes, in the plane and on the sphere.

use std::array::from_fn;
use std::cmp::Ordering;

use crate::error::{Result, invalid};

/// Keeps products far from overflow.
const FLAT_COORDINATE_MAX: f64 = 1e100;
/// The relative error of a coordinate after rounding. On the Earth, it is about 10 nanometers.
const TOLERANCE: f64 = 8.0 * f64::EPSILON;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum System {
    Flat,
    Spherical,
}

pub(crate) const SYSTEMS: &[(&str, System)] =
    &[("FLAT", System::Flat), ("SPHERICAL", System::Spherical)];

/// `[x, y, 1]` in the plane, and a unit vector on the sphere. It is finite, and has no negative zero.
pub(super) type Vertex = [f64; 3];

pub(super) fn minus(left: Vertex, right: Vertex) -> Vertex {
    [left[0] - right[0], left[1] - right[1], left[2] - right[2]]
}

pub(super) fn dot(left: Vertex, right: Vertex) -> f64 {
    left[0] * right[0] + left[1] * right[1] + left[2] * right[2]
}

pub(super) fn cross(left: Vertex, right: Vertex) -> Vertex {
    [
        left[1] * right[2] - left[2] * right[1],
        left[2] * right[0] - left[0] * right[2],
        left[0] * right[1] - left[1] * right[0],
    ]
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Edge {
    pub from: Vertex,
    pub to: Vertex,
    /// 0 is the outer ring of a polygon, and the others are its holes.
    pub ring: usize,
}

impl System {
    pub(super) fn vertex(self, x: f64, y: f64) -> Result<Vertex> {
        let vertex = match self {
            System::Flat if x.abs() <= FLAT_COORDINATE_MAX && y.abs() <= FLAT_COORDINATE_MAX => {
                [x, y, 1.0]
            }
            System::Flat => {
                return Err(invalid!("a coordinate must not exceed {FLAT_COORDINATE_MAX:e}"));
            }
            // A place has one vertex, although the poles and the antimeridian have several names.
            System::Spherical if x.abs() <= 180.0 && y.abs() == 90.0 => [0.0, 0.0, y.signum()],
            System::Spherical if x.abs() <= 180.0 && y.abs() < 90.0 => {
                let (sine, cosine) = libm::sincos(if x == -180.0 { -x } else { x }.to_radians());
                let (height, radius) = libm::sincos(y.to_radians());
                [radius * cosine, radius * sine, height]
            }
            System::Spherical => {
                return Err(invalid!("a longitude or a latitude is out of range"));
            }
        };
        Ok(vertex.map(|coordinate| coordinate + 0.0))
    }

    /// The vertex halfway between two others.
    pub(super) fn middle(self, from: Vertex, to: Vertex) -> Vertex {
        let middle = from_fn(|axis| from[axis].midpoint(to[axis]));
        let length = if self == System::Flat { 1.0 } else { dot(middle, middle).sqrt() };
        middle.map(|coordinate| coordinate / length)
    }

    /// `Greater` if a point is to the left of the line through an edge. It is on that line if the
    /// rounding of the coordinates can explain its distance.
    pub(super) fn side(self, Edge { from, to, .. }: &Edge, point: Vertex) -> Ordering {
        let (along, toward) = (minus(*to, *from), minus(point, *from));
        let span = |axis: usize| along[axis].abs() + toward[axis].abs();
        let size = |axis: usize| from[axis].abs().max(to[axis].abs()).max(point[axis].abs());
        let scale = match self {
            System::Flat => size(0) * span(1) + size(1) * span(0),
            System::Spherical => span(0) + span(1) + span(2),
        };
        let area = dot(cross(along, toward), *from);
        if area.abs() <= TOLERANCE * scale { Ordering::Equal } else { area.total_cmp(&0.0) }
    }

    /// Whether a point is on an edge, which includes its ends.
    pub(super) fn touches(self, edge: &Edge, point: Vertex) -> bool {
        dot(minus(edge.from, point), minus(edge.to, point)) <= 0.0 && self.side(edge, point).is_eq()
    }

    /// Whether two edges cross at a point that is not an end of either.
    pub(super) fn crosses(self, first: &Edge, second: &Edge) -> bool {
        // Comparing the sides of both edges excludes arcs on opposite halves of the sphere.
        let side = self.side(first, second.to);
        side.is_ne()
            && self.side(first, second.from) == side.reverse()
            && self.side(second, first.from) == side
            && self.side(second, first.to) == side.reverse()
    }

    pub(super) fn bounds(self, edge: &Edge) -> Bounds {
        let (bounds, chord) = (Bounds::around([edge.from, edge.to]), minus(edge.to, edge.from));
        // An arc bulges out of the box of its ends.
        if self == System::Flat { bounds } else { bounds.widened(dot(chord, chord) / 4.0) }
    }
}

/// A box in the space of the vertices.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub min: Vertex,
    pub max: Vertex,
}

impl Bounds {
    pub(super) fn around(vertices: impl IntoIterator<Item = Vertex>) -> Self {
        let mut bounds = Bounds { min: [f64::INFINITY; 3], max: [f64::NEG_INFINITY; 3] };
        for vertex in vertices {
            for (axis, coordinate) in vertex.into_iter().enumerate() {
                bounds.min[axis] = bounds.min[axis].min(coordinate);
                bounds.max[axis] = bounds.max[axis].max(coordinate);
            }
        }
        bounds
    }

    /// Adds a margin on the sphere, and one for rounding.
    pub(super) fn widened(self, margin: f64) -> Self {
        let margin = margin + 8.0 * TOLERANCE;
        Bounds { min: self.min.map(|min| min - margin), max: self.max.map(|max| max + margin) }
    }

    pub(super) fn overlaps(&self, other: &Bounds) -> bool {
        (0..3).all(|axis| self.min[axis] <= other.max[axis] && other.min[axis] <= self.max[axis])
    }
}
