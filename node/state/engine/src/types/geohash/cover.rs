//! Computes the score ranges that a geo search must scan.
//!
//! A shape is covered by the cell that contains its center and the eight neighbors, at a cell size
//! large enough to enclose it. The points in a cell have contiguous scores, so at most nine ranges
//! of the sorted set are scanned. Cells are visited in the same order as in Redis, which is visible
//! in unsorted results and with `ANY`.

use alloc::vec::Vec;

use super::distance::{EARTH_RADIUS_M, degrees, distance_m, north_south_m, radians};
use super::{Area, Cell, LATITUDE_MAX, Point, STEPS};

/// Half the circumference of the map, in meters.
const HALF_CIRCUMFERENCE_M: f64 = 20_037_726.37;

/// The search area around a center.
#[derive(Clone, Copy, Debug)]
pub enum Shape {
    /// Everything up to a distance.
    Circle { radius_m: f64 },
    /// Everything between two meridians and two parallels.
    Rectangle {
        /// From west to east, in meters, measured at the latitude of the candidate point.
        width_m: f64,
        /// From south to north, in meters.
        height_m: f64,
    },
}

impl Shape {
    /// Returns a point's distance from the center in meters, if it is inside the shape.
    pub fn distance_within_m(&self, center: Point, point: Point) -> Option<f64> {
        match *self {
            Shape::Circle { radius_m } => {
                Some(distance_m(center, point)).filter(|distance| *distance <= radius_m)
            }
            Shape::Rectangle { width_m, height_m } => {
                let projected = Point { longitude: center.longitude, ..point };
                let outside = north_south_m(point, center) > height_m / 2.0
                    || distance_m(point, projected) > width_m / 2.0;
                (!outside).then(|| distance_m(center, point))
            }
        }
    }

    /// Returns the greatest distance from the center to the edge, in meters.
    fn max_distance_m(&self) -> f64 {
        match *self {
            Shape::Circle { radius_m } => radius_m,
            Shape::Rectangle { width_m, height_m } => {
                let (width, height) = (width_m / 2.0, height_m / 2.0);
                libm::sqrt(width * width + height * height)
            }
        }
    }

    /// Returns the bounding box.
    fn bounds(&self, center: Point) -> Area {
        let (width_m, height_m) = match *self {
            Shape::Circle { radius_m } => (radius_m, radius_m),
            Shape::Rectangle { width_m, height_m } => (width_m / 2.0, height_m / 2.0),
        };
        let north = degrees(height_m / EARTH_RADIUS_M);
        // Degrees of longitude are shortest at the edge that is nearer to a pole.
        let edge = if center.latitude < 0.0 { -north } else { north };
        let parallel = libm::cos(radians(center.latitude + edge));
        let east = degrees(width_m / EARTH_RADIUS_M / parallel);
        Area {
            west: center.longitude - east,
            east: center.longitude + east,
            south: center.latitude - north,
            north: center.latitude + north,
        }
    }
}

/// The half-open score range of one cell.
#[derive(Clone, Copy, Debug)]
pub struct ScoreSpan {
    /// Inclusive.
    pub from: f64,
    /// Exclusive.
    pub to: f64,
    pub(super) area: Area,
}

/// Returns disjoint score ranges that contain all points of a shape around `center`.
pub fn cover(shape: &Shape, center: Point) -> Vec<ScoreSpan> {
    let bounds = shape.bounds(center);
    let mut steps = steps_for(shape.max_distance_m(), center.latitude);
    if steps > 1 && fails_to_cover(Cell::containing(center, steps, LATITUDE_MAX), &bounds) {
        steps -= 1;
    }
    let cell = Cell::containing(center, steps, LATITUDE_MAX);
    let area = cell.area();
    // Skip neighbors beyond an edge that the shape does not reach. With one step, a cell is a
    // quarter of the map and has the same neighbor on both sides, so nothing is skipped.
    let is_unneeded = |east: i8, north: i8| {
        steps >= 2
            && (north < 0 && area.south < bounds.south
                || north > 0 && area.north > bounds.north
                || east < 0 && area.west < bounds.west
                || east > 0 && area.east > bounds.east)
    };
    let mut spans: Vec<ScoreSpan> = Vec::with_capacity(NEIGHBOR_ORDER.len());
    for (east, north) in NEIGHBOR_ORDER {
        let neighbor = cell.neighbor(east, north);
        let (from, to) = neighbor.scores();
        if !is_unneeded(east, north) && spans.last().is_none_or(|last| last.from != from) {
            spans.push(ScoreSpan { from, to, area: neighbor.area() });
        }
    }
    spans
}

/// The (east, north) offsets of the cell and its neighbors, in visiting order.
const NEIGHBOR_ORDER: [(i8, i8); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// Returns the number of steps that makes cells only slightly larger than the shape.
fn steps_for(max_distance_m: f64, latitude: f64) -> u32 {
    if max_distance_m == 0.0 {
        return STEPS;
    }
    let mut halvings = 1_i32;
    let mut width_m = max_distance_m;
    while width_m < HALF_CIRCUMFERENCE_M {
        width_m *= 2.0;
        halvings += 1;
    }
    // Towards the poles a cell is narrower than its degrees say.
    let polar_correction = match latitude.abs() {
        latitude if latitude > 80.0 => 2,
        latitude if latitude > 66.0 => 1,
        _ => 0,
    };
    (halvings - 2 - polar_correction).clamp(1, STEPS as i32).cast_unsigned()
}

/// Returns whether a cell and its neighbors fail to cover `bounds`.
fn fails_to_cover(cell: Cell, bounds: &Area) -> bool {
    cell.neighbor(0, 1).area().north < bounds.north
        || cell.neighbor(0, -1).area().south > bounds.south
        || cell.neighbor(1, 0).area().east < bounds.east
        || cell.neighbor(-1, 0).area().west > bounds.west
}
