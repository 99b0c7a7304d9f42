//! Geohashes, which Redis stores as the scores of sorted set members.
//!
//! A geohash repeatedly halves the map, alternating between longitude and latitude, and records one
//! bit per split. 26 steps yield 52 bits, which a double holds exactly. Nearby points share a
//! prefix. The map ends at 85.05112878 degrees north and south, like the square Web Mercator
//! projection.
//!
//! Floating-point operations are done in the same order as in Redis, because the digits that
//! clients see depend on it.

mod bounding_box;
mod cover;
mod distance;

pub use bounding_box::BoundingBox;
pub use cover::{ScoreSpan, Shape, cover};
pub use distance::distance_m;

/// The greatest longitude, in degrees.
pub const LONGITUDE_MAX: f64 = 180.0;
/// The greatest latitude, in degrees.
pub const LATITUDE_MAX: f64 = 85.051_128_78;

/// Number of splits per axis in a score.
const STEPS: u32 = 26;
/// The greatest latitude of standard geohashes, in degrees.
const LATITUDE_MAX_STANDARD: f64 = 90.0;

/// A position, in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Point {
    /// Positive in the east.
    pub longitude: f64,
    /// Positive in the north.
    pub latitude: f64,
}

impl Point {
    /// Returns whether the coordinates are within the map.
    pub fn is_valid(self) -> bool {
        self.longitude.abs() <= LONGITUDE_MAX && self.latitude.abs() <= LATITUDE_MAX
    }

    /// Returns the geohash score of a valid point.
    pub fn score(self) -> f64 {
        Cell::containing(self, STEPS, LATITUDE_MAX).bits as f64
    }

    /// Returns the center of the cell that a score encodes. Every score decodes to a valid point.
    pub fn from_score(score: f64) -> Point {
        // Negative scores wrap around as they do in Redis on the usual processors.
        let bits = if score < 0.0 { (score as i64).cast_unsigned() } else { score as u64 };
        let area = Cell { bits, steps: STEPS }.area();
        Point {
            longitude: f64::midpoint(area.west, area.east).clamp(-LONGITUDE_MAX, LONGITUDE_MAX),
            latitude: f64::midpoint(area.south, area.north).clamp(-LATITUDE_MAX, LATITUDE_MAX),
        }
    }

    /// The standard geohash, eleven characters. There are bits for ten; the last one is always 0.
    pub fn standard_geohash(self) -> [u8; 11] {
        const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let bits = Cell::containing(self, STEPS, LATITUDE_MAX_STANDARD).bits;
        let mut text = [b'0'; 11];
        for (i, letter) in text.iter_mut().take(10).enumerate() {
            *letter = ALPHABET[(bits >> (47 - i * 5) & 31) as usize];
        }
        text
    }
}

/// One of the `4^steps` parts of the map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cell {
    /// Longitude in the odd bits, latitude in the even ones.
    bits: u64,
    steps: u32,
}

/// The edges of a cell, in degrees.
#[derive(Clone, Copy, Debug)]
struct Area {
    west: f64,
    east: f64,
    south: f64,
    north: f64,
}

const LONGITUDE_MASK: u64 = 0xaaaa_aaaa_aaaa_aaaa;
const LATITUDE_MASK: u64 = 0x5555_5555_5555_5555;

impl Cell {
    /// Returns the cell that contains a point. A point on the eastern or northern edge of the map
    /// falls in a cell beyond it.
    fn containing(point: Point, steps: u32, latitude_max: f64) -> Cell {
        let cells = (1_u64 << steps) as f64;
        let cell_index = |degrees: f64, max: f64| (degrees - -max) / (max - -max) * cells;
        let longitude = cell_index(point.longitude, LONGITUDE_MAX) as u32;
        let latitude = cell_index(point.latitude, latitude_max) as u32;
        Cell { bits: spread_bits(longitude) << 1 | spread_bits(latitude), steps }
    }

    fn area(self) -> Area {
        let cells = (1_u64 << self.steps) as f64;
        let edge = |index: u32, max: f64| -max + f64::from(index) / cells * (max - -max);
        let (longitude, latitude) = (gather_bits(self.bits >> 1), gather_bits(self.bits));
        Area {
            west: edge(longitude, LONGITUDE_MAX),
            east: edge(longitude.wrapping_add(1), LONGITUDE_MAX),
            south: edge(latitude, LATITUDE_MAX),
            north: edge(latitude.wrapping_add(1), LATITUDE_MAX),
        }
    }

    /// Returns the half-open score range of the points in the cell.
    fn scores(self) -> (f64, f64) {
        let shift = 2 * (STEPS - self.steps);
        ((self.bits << shift) as f64, ((self.bits + 1) << shift) as f64)
    }

    /// Returns the neighboring cell at the given offsets (-1, 0 or 1). Wraps around at the edges of
    /// the map.
    fn neighbor(self, east: i8, north: i8) -> Cell {
        let moved = add_interleaved(self.bits, LONGITUDE_MASK, self.steps, east);
        Cell { bits: add_interleaved(moved, LATITUDE_MASK, self.steps, north), ..self }
    }
}

/// Adds -1, 0 or 1 to the interleaved number in the bits of `mask`.
fn add_interleaved(bits: u64, mask: u64, steps: u32, delta: i8) -> u64 {
    let used_mask = u64::MAX >> (64 - 2 * steps);
    // With the bits between set, a carry passes through; with them clear, a borrow does.
    let gap_mask = !mask & used_mask;
    let number = bits & mask;
    let moved = match delta {
        0 => return bits,
        1.. => number.wrapping_add(gap_mask + 1),
        _ => (number | gap_mask).wrapping_sub(gap_mask + 1),
    };
    moved & mask & used_mask | bits & !mask
}

/// Spreads the bits of a number to the even bit positions.
fn spread_bits(number: u32) -> u64 {
    let mut bits = u64::from(number);
    bits = (bits | bits << 16) & 0x0000_ffff_0000_ffff;
    bits = (bits | bits << 8) & 0x00ff_00ff_00ff_00ff;
    bits = (bits | bits << 4) & 0x0f0f_0f0f_0f0f_0f0f;
    bits = (bits | bits << 2) & 0x3333_3333_3333_3333;
    (bits | bits << 1) & LATITUDE_MASK
}

/// The inverse of `spread_bits`.
fn gather_bits(bits: u64) -> u32 {
    let mut bits = bits & LATITUDE_MASK;
    bits = (bits | bits >> 1) & 0x3333_3333_3333_3333;
    bits = (bits | bits >> 2) & 0x0f0f_0f0f_0f0f_0f0f;
    bits = (bits | bits >> 4) & 0x00ff_00ff_00ff_00ff;
    bits = (bits | bits >> 8) & 0x0000_ffff_0000_ffff;
    (bits | bits >> 16) as u32
}

#[cfg(test)]
mod tests;
