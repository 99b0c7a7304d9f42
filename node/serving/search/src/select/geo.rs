//! Finds the locations of a column that are within a circle.
//!
//! Geohashes with a common prefix are in one cell of the map, and adjacent in the column. A cell that
//! is wholly inside or outside the circle decides for all of them, so only those near its edge are
//! tested one by one.

use std::ops::Range;

use quoris_engine::types::geohash::{LATITUDE_MAX, LONGITUDE_MAX, Point, distance_m};

use crate::error::Result;
use crate::segment::from_ordered;
use crate::work::Work;

/// The bits of a geohash for each axis.
const AXIS_BITS: i32 = 26;
/// Slightly more than a degree of a great circle.
const DEGREE_M: f64 = 111_300.0;
/// Allows for the size of the smallest cell, and for rounding.
const MARGIN_M: f64 = 2.0;
/// Testing this many locations is as fast as dividing their cell.
const TESTED_MAX: usize = 3;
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
        if range.len() <= TESTED_MAX {
            work.spend(DISTANCE_NS * range.len())?;
            out.extend(range.filter(|at| self.contains(values[*at])).map(|at| at..at + 1));
            return Ok(());
        }
        work.spend(2 * DISTANCE_NS)?;
        let hash_of = |value: &u64| from_ordered(*value) as u64;
        let (first, last) = (hash_of(&values[range.start]), hash_of(&values[range.end - 1]));
        // The highest bit in which they differ, and the first one of its pair.
        let bit = (first ^ last).ilog2();
        let pair = bit & !1;
        let middle = Point::from_score((first >> pair << pair | 0b11 << pair) as f64);
        let share = libm::scalbn(1.0, pair as i32 / 2 + 1 - AXIS_BITS);
        let reach_m = DEGREE_M * LONGITUDE_MAX.hypot(LATITUDE_MAX) * share + MARGIN_M;
        let distance_m = distance_m(self.center, middle);
        if distance_m + reach_m <= self.radius_m {
            out.push(range);
        } else if distance_m - reach_m <= self.radius_m {
            let lower =
                values[range.clone()].partition_point(|value| hash_of(value) >> bit & 1 == 0);
            self.select(values, range.start..range.start + lower, out, work)?;
            self.select(values, range.start + lower..range.end, out, work)?;
        }
        Ok(())
    }
}
