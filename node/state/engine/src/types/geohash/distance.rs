//! Distances on a sphere.

use core::f64::consts::PI;

use super::Point;

/// The radius of the Earth that Redis uses, in meters.
pub(super) const EARTH_RADIUS_M: f64 = 6_372_797.560_856;

const RADIANS_PER_DEGREE: f64 = PI / 180.0;

pub(super) fn radians(degrees: f64) -> f64 {
    degrees * RADIANS_PER_DEGREE
}

pub(super) fn degrees(radians: f64) -> f64 {
    radians / RADIANS_PER_DEGREE
}

/// Returns the distance between two points in meters, by the haversine formula.
pub fn distance_m(from: Point, to: Point) -> f64 {
    let longitude_delta = radians(to.longitude) - radians(from.longitude);
    let v = libm::sin(longitude_delta / 2.0);
    if v == 0.0 {
        return north_south_m(from, to);
    }
    let (from_latitude, to_latitude) = (radians(from.latitude), radians(to.latitude));
    let u = libm::sin((to_latitude - from_latitude) / 2.0);
    let a = u * u + libm::cos(from_latitude) * libm::cos(to_latitude) * v * v;
    // Rounding can push antipodal points beyond half the circumference.
    2.0 * EARTH_RADIUS_M * libm::asin(libm::sqrt(a).min(1.0))
}

/// Returns the north-south distance between two points, in meters.
pub(super) fn north_south_m(from: Point, to: Point) -> f64 {
    EARTH_RADIUS_M * (radians(to.latitude) - radians(from.latitude)).abs()
}
