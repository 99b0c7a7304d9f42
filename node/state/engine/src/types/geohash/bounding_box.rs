//! A bounding box that rejects most distant points without trigonometry.

use super::cover::ScoreSpan;
use super::distance::{EARTH_RADIUS_M, degrees, radians};
use super::{Area, Point};

/// Relative and absolute padding of the box. It is far larger than any rounding error, and under a
/// millimeter for a city-sized search.
const PADDING_FACTOR: f64 = 1e-9;
const PADDING_RADIANS: f64 = 1e-12;

/// A box of meridians and parallels around a circle.
///
/// Invariant: for every point it excludes, [`super::distance_m`] exceeds the radius.
#[derive(Clone, Copy, Debug)]
pub struct BoundingBox {
    center: Point,
    /// Half-width and half-height, in degrees.
    half_width: f64,
    half_height: f64,
}

impl BoundingBox {
    /// Excludes nothing.
    pub fn unbounded(center: Point) -> BoundingBox {
        BoundingBox { center, half_width: f64::INFINITY, half_height: f64::INFINITY }
    }

    /// Creates the box around a circle of `radius_m` meters.
    pub fn around_circle(center: Point, radius_m: f64) -> BoundingBox {
        const RIGHT_ANGLE: f64 = core::f64::consts::FRAC_PI_2;
        let angle = radius_m / EARTH_RADIUS_M * (1.0 + PADDING_FACTOR) + PADDING_RADIANS;
        // Near the opposite side of the earth, distances are not exact enough.
        if angle >= RIGHT_ANGLE {
            return BoundingBox::unbounded(center);
        }
        let latitude = radians(center.latitude);
        // A circle around a pole has all longitudes.
        let half_width = if latitude.abs() + angle < RIGHT_ANGLE - 1e-6 {
            let widest = libm::asin(libm::sin(angle) / libm::cos(latitude));
            degrees(widest * (1.0 + PADDING_FACTOR) + PADDING_RADIANS)
        } else {
            f64::INFINITY
        };
        BoundingBox { center, half_width, half_height: degrees(angle) }
    }

    #[inline]
    pub fn excludes(&self, point: Point) -> bool {
        (point.latitude - self.center.latitude).abs() > self.half_height
            || wrap_longitude(point.longitude - self.center.longitude) > self.half_width
    }

    /// Returns whether the whole cell of a span is outside the box.
    pub fn excludes_all(&self, span: &ScoreSpan) -> bool {
        let Area { west, east, south, north } = span.area;
        let Point { longitude, latitude } = self.center;
        let is_between = west <= longitude && longitude <= east;
        latitude - north > self.half_height
            || south - latitude > self.half_height
            || !is_between
                && wrap_longitude(west - longitude) > self.half_width
                && wrap_longitude(east - longitude) > self.half_width
    }
}

/// Reduces a longitude difference to the shorter way around the globe.
#[inline]
fn wrap_longitude(difference: f64) -> f64 {
    let difference = difference.abs();
    difference.min(360.0 - difference)
}
