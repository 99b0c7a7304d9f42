//! A bounding box that rejects most distant points without trigonometry.

use super::cover::Span;
use super::distance::{EARTH_RADIUS_M, degrees, radians};
use super::{Area, Point};

/// Relative and absolute padding of the box. It is far larger than any rounding error, and under a
/// millimeter for a city-sized search.
const SLACK: f64 = 1e-9;
const SLACK_RADIANS: f64 = 1e-12;

/// A box of meridians and parallels around a circle.
///
/// Invariant: for every point it excludes, [`super::distance_m`] exceeds the radius.
#[derive(Clone, Copy, Debug)]
pub struct Reach {
    centre: Point,
    /// Half-width and half-height, in degrees.
    longitude: f64,
    latitude: f64,
}

impl Reach {
    /// Excludes nothing.
    pub fn boundless(centre: Point) -> Reach {
        Reach { centre, longitude: f64::INFINITY, latitude: f64::INFINITY }
    }

    /// Creates the box around a circle of `radius_m` meters.
    pub fn of(centre: Point, radius_m: f64) -> Reach {
        const QUARTER: f64 = core::f64::consts::FRAC_PI_2;
        let angle = radius_m / EARTH_RADIUS_M * (1.0 + SLACK) + SLACK_RADIANS;
        // Near the opposite side of the earth, distances are not exact enough.
        if angle >= QUARTER {
            return Reach::boundless(centre);
        }
        let latitude = radians(centre.latitude);
        // A circle around a pole has all longitudes.
        let longitude = if latitude.abs() + angle < QUARTER - 1e-6 {
            let widest = libm::asin(libm::sin(angle) / libm::cos(latitude));
            degrees(widest * (1.0 + SLACK) + SLACK_RADIANS)
        } else {
            f64::INFINITY
        };
        Reach { centre, longitude, latitude: degrees(angle) }
    }

    #[inline]
    pub fn excludes(&self, place: Point) -> bool {
        (place.latitude - self.centre.latitude).abs() > self.latitude
            || around(place.longitude - self.centre.longitude) > self.longitude
    }

    /// Returns whether the whole cell of a span is outside the box.
    pub fn excludes_all(&self, span: &Span) -> bool {
        let Area { west, east, south, north } = span.area;
        let Point { longitude, latitude } = self.centre;
        let is_between = west <= longitude && longitude <= east;
        latitude - north > self.latitude
            || south - latitude > self.latitude
            || !is_between
                && around(west - longitude) > self.longitude
                && around(east - longitude) > self.longitude
    }
}

/// Reduces a longitude difference to the shorter way around the globe.
#[inline]
fn around(difference: f64) -> f64 {
    let difference = difference.abs();
    difference.min(360.0 - difference)
}
