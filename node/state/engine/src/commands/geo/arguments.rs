//! Parsers for coordinates, distances and units.

use alloc::format;

use crate::command::Args;
use crate::command::options::Keyword;
use crate::command::spec::{Arg, one_of, token};
use crate::error::{CommandError, NOT_FLOAT, Result};
use crate::types::geohash::{Point, Shape};

pub(super) const UNIT: Arg =
    one_of("unit", &[token("m", "M"), token("km", "KM"), token("ft", "FT"), token("mi", "MI")]);

const UNKNOWN_UNIT: CommandError =
    CommandError::fixed("ERR unsupported unit provided. please use M, KM, FT, MI");
const INVALID_RADIUS: CommandError = CommandError::fixed("ERR need numeric radius");
const RADIUS_NEGATIVE: CommandError = CommandError::fixed("ERR radius cannot be negative");
const INVALID_WIDTH: CommandError = CommandError::fixed("ERR need numeric width");
const INVALID_HEIGHT: CommandError = CommandError::fixed("ERR need numeric height");
const BOX_NEGATIVE: CommandError = CommandError::fixed("ERR height or width cannot be negative");

/// Parses a longitude and latitude in degrees, starting at `index`.
///
/// # Errors
/// Fails if either is not a number or is out of range.
pub(super) fn parse_point(args: &Args<'_>, index: usize) -> Result<Point> {
    let longitude = parse_double_or(args.get(index), NOT_FLOAT)?;
    let latitude = parse_double_or(args.get(index + 1), NOT_FLOAT)?;
    let point = Point { longitude, latitude };
    if !point.is_valid() {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        return Err(CommandError::text(text));
    }
    Ok(point)
}

/// Returns the length of a unit in meters.
///
/// # Errors
/// `ERR unsupported unit provided. …`.
pub(super) fn parse_unit_m(arg: &[u8]) -> Result<f64> {
    match &*Keyword::new(arg) {
        b"m" => Ok(1.0),
        b"km" => Ok(1000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1609.34),
        _ => Err(UNKNOWN_UNIT),
    }
}

/// Parses `radius unit` at `index`. Returns the circle and the unit's length in meters.
///
/// # Errors
/// Fails if the radius is not a non-negative number or the unit is unknown.
pub(super) fn parse_circle(args: &Args<'_>, index: usize) -> Result<(Shape, f64)> {
    let radius = parse_double_or(args.get(index), INVALID_RADIUS)?;
    if radius < 0.0 {
        return Err(RADIUS_NEGATIVE);
    }
    let unit_m = parse_unit_m(args.get(index + 1))?;
    Ok((Shape::Circle { radius_m: radius * unit_m }, unit_m))
}

/// Parses `width height unit` at `index`. Returns the rectangle and the unit's length in meters.
///
/// # Errors
/// Fails if a side is not a non-negative number or the unit is unknown.
pub(super) fn parse_rectangle(args: &Args<'_>, index: usize) -> Result<(Shape, f64)> {
    let (width, height) = (
        parse_double_or(args.get(index), INVALID_WIDTH)?,
        parse_double_or(args.get(index + 1), INVALID_HEIGHT)?,
    );
    if width < 0.0 || height < 0.0 {
        return Err(BOX_NEGATIVE);
    }
    let unit_m = parse_unit_m(args.get(index + 2))?;
    Ok((Shape::Rectangle { width_m: width * unit_m, height_m: height * unit_m }, unit_m))
}

fn parse_double_or(text: &[u8], error: CommandError) -> Result<f64> {
    quoris_resp::parse_double(text).ok_or(error)
}
