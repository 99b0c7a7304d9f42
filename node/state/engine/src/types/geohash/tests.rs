//! Property tests of cells, scores and coverings against their definitions.

use alloc::string::String;
use alloc::vec::Vec;

use proptest::prelude::*;

use super::*;

fn points() -> impl Strategy<Value = Point> {
    let near_edges = |max: f64| prop_oneof![4 => -max..=max, 1 => Just(max), 1 => Just(-max), 1 => -0.001_f64..0.001];
    (near_edges(LONGITUDE_MAX), near_edges(LATITUDE_MAX))
        .prop_map(|(longitude, latitude)| Point { longitude, latitude })
}

/// Halves the map step by step, as the definition says.
fn bits_by_halving(point: Point, steps: u32) -> u64 {
    let (mut west, mut east) = (-LONGITUDE_MAX, LONGITUDE_MAX);
    let (mut south, mut north) = (-LATITUDE_MAX, LATITUDE_MAX);
    let mut bits = 0;
    for _ in 0..steps {
        for (value, low, high) in
            [(point.longitude, &mut west, &mut east), (point.latitude, &mut south, &mut north)]
        {
            let middle = f64::midpoint(*low, *high);
            bits = bits << 1 | u64::from(value >= middle);
            if value >= middle {
                *low = middle;
            } else {
                *high = middle;
            }
        }
    }
    bits
}

fn is_off_edges(point: Point) -> bool {
    point.longitude < LONGITUDE_MAX && point.latitude < LATITUDE_MAX
}

proptest! {
    #[test]
    fn cell_matches_repeated_halving(point in points().prop_filter("on an edge", |p| is_off_edges(*p))) {
        // A point on the border of two cells may round to either side.
        let bits = Cell::containing(point, STEPS, LATITUDE_MAX).bits;
        let expected = bits_by_halving(point, STEPS);
        let deinterleave = |bits: u64| (gather_bits(bits), gather_bits(bits >> 1));
        let (actual, expected) = (deinterleave(bits), deinterleave(expected));
        prop_assert!(actual.0.abs_diff(expected.0) <= 1 && actual.1.abs_diff(expected.1) <= 1);
    }

    /// On the eastern and northern edges a score has more bits than a double.
    #[test]
    fn score_decodes_to_nearby_point(point in points().prop_filter("an edge", |p| is_off_edges(*p))) {
        let found = Point::from_score(point.score());
        // A cell is 360 / 2^26 degrees wide, and less than half of that high.
        prop_assert!((found.longitude - point.longitude).abs() <= 2.7e-6);
        prop_assert!((found.latitude - point.latitude).abs() <= 1.3e-6);
        prop_assert_eq!(found.score(), point.score());
    }

    #[test]
    fn every_score_decodes_to_valid_point(score: f64) {
        prop_assert!(score.is_nan() || Point::from_score(score).is_valid());
    }

    #[test]
    fn bits_are_spread_and_gathered(number: u32, east_point: u32) {
        prop_assert_eq!(gather_bits(spread_bits(number) | spread_bits(east_point) << 1), number);
    }

    #[test]
    fn opposite_neighbor_steps_cancel_out(point in points(), steps in 1_u32..=26, x in -1_i8..=1, y in -1_i8..=1) {
        let cell = Cell { steps, bits: Cell::containing(point, STEPS, LATITUDE_MAX).bits & (u64::MAX >> (64 - 2 * steps)) };
        prop_assert_eq!(cell.neighbor(x, y).neighbor(-x, -y), cell);
    }

    /// Avoids the poles and the date line, where the formulas' assumptions about cells do not hold.
    #[test]
    fn covering_contains_all_points_in_shape(
        longitude in -100.0_f64..100.0, latitude in -60.0_f64..60.0,
        angle in 0.0..core::f64::consts::TAU, fraction in 0.0_f64..1.0, exponent in 0.0_f64..6.0, square: bool,
    ) {
        let center = Point { longitude, latitude };
        let radius_m = libm::pow(10.0, exponent);
        let shape = if square {
            Shape::Rectangle { width_m: 2.0 * radius_m, height_m: radius_m }
        } else {
            Shape::Circle { radius_m }
        };
        let degrees = radius_m / 111_000.0 * fraction;
        let point = Point {
            longitude: longitude + degrees * libm::cos(angle) * 1.5,
            latitude: latitude + degrees * libm::sin(angle),
        };
        let score = point.score();
        let spans = cover(&shape, center);
        if shape.distance_within_m(center, Point::from_score(score)).is_some() {
            let containing = spans.iter().filter(|span| (span.from..span.to).contains(&score));
            prop_assert_eq!(containing.count(), 1, "{:?} in {:?}", point, spans);
        }
    }

    /// Everywhere, and for any radius.
    #[test]
    fn bounding_box_excludes_only_distant_points(
        center in points(), point in points(), near in 0.0_f64..1.0, exponent in -1.0_f64..7.5,
    ) {
        let radius_m = libm::pow(10.0, exponent);
        // Put half of the points at about the distance of the radius.
        let degrees = |radius_m: f64| radius_m / 111_195.0;
        let nearby = Point {
            longitude: (center.longitude + (point.longitude / 90.0) * degrees(radius_m)).clamp(-180.0, 180.0),
            latitude: (center.latitude + (point.latitude / 60.0) * degrees(radius_m)).clamp(-85.0, 85.0),
        };
        let point = Point::from_score(if near < 0.5 { nearby } else { point }.score());
        let bounds = BoundingBox::around_circle(center, radius_m);
        let distance_m = distance_m(center, point);
        prop_assert!(!bounds.excludes(point) || distance_m > radius_m, "{} m", distance_m);
        // A radius that is exactly the point's distance.
        prop_assert!(!BoundingBox::around_circle(center, distance_m).excludes(point), "{} m", distance_m);
        let spans = cover(&Shape::Circle { radius_m }, center);
        let score = point.score();
        for span in spans.iter().filter(|span| (span.from..span.to).contains(&score)) {
            prop_assert!(!bounds.excludes_all(span) || distance_m > radius_m, "{:?}", span);
        }
    }
}

#[test]
fn known_points_have_known_hashes() {
    let palermo = Point { longitude: 13.361_389, latitude: 38.115_556 };
    let catania = Point { longitude: 15.087_269, latitude: 37.502_669 };
    assert_eq!(palermo.score(), 3_479_099_956_230_698.0);
    let text = String::from_utf8(Point::from_score(palermo.score()).standard_geohash().to_vec());
    assert_eq!(text.as_deref(), Ok("sqc8b49rny0"));
    let decoded: Vec<_> = [palermo, catania].map(|p| Point::from_score(p.score())).into();
    assert!((distance_m(decoded[0], decoded[1]) - 166_274.151_6).abs() < 0.0001);
}

#[test]
fn antipodes_are_half_the_circumference_apart() {
    for latitude in [0.0, 10.0, 37.5, 85.0] {
        let west_point = Point { longitude: -90.0, latitude };
        let east_point = Point { longitude: 90.0, latitude: -latitude };
        let half = core::f64::consts::PI * distance::EARTH_RADIUS_M;
        assert!((distance_m(west_point, east_point) - half).abs() < 1.0, "at {latitude}");
    }
}
