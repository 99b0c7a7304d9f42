//! Finds the locations of a column that are within a circle.
//!
//! Geohashes with a common prefix are in one cell of the map, and adjacent in the column. A cell that
//! is wholly inside or outside the circle decides for all of them, so only those near its edge are
//! tested one by one.

use std::ops::Range;

use quoris_engine::types::geohash::{Point, distance_m};

use crate::error::Result;
use crate::segment::from_ordered;
use crate::work::Work;

/// Testing this many locations is as fast as dividing their cell.
const TESTED_MAX: usize = 6;
/// These exceed the errors of [`sine`] and of an exact distance.
const RELATIVE_MARGIN: f64 = 1e-6;
const MARGIN: f64 = 1e-12;
pub(super) const DISTANCE_NS: usize = 80;

pub(super) struct Circle {
    pub center: Point,
    pub radius_m: f64,
}

impl Circle {
    /// `value` is from a column of numbers.
    pub fn contains(&self, value: u64) -> bool {
        distance_m(self.center, Point::from_score(from_ordered(value))) <= self.radius_m
    }

    /// Adds the parts of `range` in which `values` are inside to `out`.
    pub fn select(
        &self,
        values: &[u64],
        range: Range<usize>,
        out: &mut Vec<Range<usize>>,
        work: &mut Work<'_>,
    ) -> Result {
        let [origin, north] = [0.0, 1.0].map(|latitude| Point { longitude: 0.0, latitude });
        let chord = sine((self.radius_m / distance_m(origin, north)).min(180.0) / 2.0);
        let bounds = Bounds {
            circle: self,
            cosine: cosine(self.center.latitude),
            inside: (chord * (1.0 - RELATIVE_MARGIN) - MARGIN).max(0.0).powi(2),
            outside: (chord * (1.0 + RELATIVE_MARGIN) + MARGIN).powi(2),
        };
        bounds.select(values, range, out, work)
    }
}

/// Decides most locations and cells by estimating the *haversine* of their angle from the center,
/// which grows with their distance.
struct Bounds<'a> {
    circle: &'a Circle,
    /// Of the latitude of the center.
    cosine: f64,
    /// An estimate below the first is certainly inside, and one above the second certainly outside.
    inside: f64,
    outside: f64,
}

impl Bounds<'_> {
    fn select(
        &self,
        values: &[u64],
        range: Range<usize>,
        out: &mut Vec<Range<usize>>,
        work: &mut Work<'_>,
    ) -> Result {
        if range.len() <= TESTED_MAX {
            work.spend(DISTANCE_NS / 4 * range.len())?;
            out.extend(range.filter(|at| self.contains(values[*at])).map(|at| at..at + 1));
            return Ok(());
        }
        work.spend(DISTANCE_NS)?;
        let hash_of = |value: &u64| from_ordered(*value) as u64;
        let (first, last) = (hash_of(&values[range.start]), hash_of(&values[range.end - 1]));
        // The highest bit in which they differ.
        let bit = (first ^ last).ilog2();
        let low_bits = u64::MAX >> (63 - bit);
        // A hash beyond the precision of a score is even, and must not be rounded up.
        let greatest = (first | low_bits) & !(last >> f64::MANTISSA_DIGITS);
        let corners = [first & !low_bits, greatest].map(|hash| Point::from_score(hash as f64));
        let [nearest, farthest] = self.extremes(corners);
        if farthest < self.inside {
            out.push(range);
        } else if nearest <= self.outside {
            let lower =
                values[range.clone()].partition_point(|value| hash_of(value) >> bit & 1 == 0);
            self.select(values, range.start..range.start + lower, out, work)?;
            self.select(values, range.start + lower..range.end, out, work)?;
        }
        Ok(())
    }

    fn contains(&self, value: u64) -> bool {
        let (point, center) = (Point::from_score(from_ordered(value)), self.circle.center);
        let (north, east) = (point.latitude - center.latitude, point.longitude - center.longitude);
        let estimate = self.haversine(north, east, point.latitude);
        estimate < self.inside || estimate <= self.outside && self.circle.contains(value)
    }

    /// Bounds the haversine between the southwestern and the northeastern corner of a cell.
    fn extremes(&self, [low, high]: [Point; 2]) -> [f64; 2] {
        let center = self.circle.center;
        let north = magnitudes(low.latitude - center.latitude, high.latitude - center.latitude);
        let east = magnitudes(low.longitude - center.longitude, high.longitude - center.longitude);
        // Beyond 180 degrees, the other way around is shorter.
        let east = [east[0].min(360.0 - east[1]), east[1].min(360.0 - east[0]).min(180.0)];
        let latitude = magnitudes(low.latitude, high.latitude);
        [0, 1].map(|end| self.haversine(north[end], east[end], latitude[1 - end]))
    }

    /// The arguments are the differences from the center, and the latitude itself.
    #[inline]
    fn haversine(&self, north: f64, east: f64, latitude: f64) -> f64 {
        let east = east.abs().min(360.0 - east.abs());
        sine(north / 2.0).powi(2) + self.cosine * cosine(latitude) * sine(east / 2.0).powi(2)
    }
}

/// The least and the greatest absolute value in a range.
#[inline]
fn magnitudes(min: f64, max: f64) -> [f64; 2] {
    [min.max(-max).max(0.0), max.max(-min)]
}

/// A Taylor polynomial. Up to 90 degrees, its relative error is below 1e-7.
#[inline]
fn sine(degrees: f64) -> f64 {
    const FACTORS: [f64; 5] = [1.0 / 110.0, 1.0 / 72.0, 1.0 / 42.0, 1.0 / 20.0, 1.0 / 6.0];
    let x = degrees.to_radians();
    x * FACTORS.iter().fold(1.0, |rest, factor| 1.0 - x * x * factor * rest)
}

#[inline]
fn cosine(degrees: f64) -> f64 {
    sine(90.0 - degrees.abs())
}

#[cfg(test)]
mod tests {
    use quoris_engine::types::geohash::{LATITUDE_MAX, LONGITUDE_MAX};

    use super::*;
    use crate::segment::ordered;

    #[test]
    fn cells_select_exactly_the_locations_within_the_radius() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..300 {
            // Clusters of any size, also on the edges of the map.
            let middle = [(); 2].map(|()| (random.f64() * 2.6 - 1.3).clamp(-1.0, 1.0));
            let spread = 2.0 * 0.1_f64.powi(random.i32(0..8));
            let mut point = || {
                let [x, y] =
                    middle.map(|it| (it + (random.f64() * 2.0 - 1.0) * spread).clamp(-1.0, 1.0));
                Point { longitude: x * LONGITUDE_MAX, latitude: y * LATITUDE_MAX }
            };
            let mut values: Vec<_> = (0..300).map(|_| ordered(point().score())).collect();
            values.sort_unstable();
            values.dedup();
            let mut center = point();
            if random.bool() {
                center.longitude = -center.longitude;
            }
            let edge = Point::from_score(from_ordered(values[random.usize(..values.len())]));
            let distance_m = distance_m(center, edge);
            for radius_m in [distance_m, distance_m.next_down().max(0.0), 0.0, 3e7] {
                let (circle, mut ranges) = (Circle { center, radius_m }, Vec::new());
                let checkpoint = &mut |_| Ok(());
                circle
                    .select(&values, 0..values.len(), &mut ranges, &mut Work::new(checkpoint, 0))
                    .unwrap();
                let expected = (0..values.len()).filter(|at| circle.contains(values[*at]));
                assert!(ranges.into_iter().flatten().eq(expected), "{center:?} {radius_m}");
            }
        }
    }
}
