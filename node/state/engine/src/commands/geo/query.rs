//! Argument parsing for geospatial searches.
//!
//! All search commands share one parser, because their grammars differ only in the leading
//! arguments. Errors are reported in the same order as in Redis: a member is looked up as soon as
//! it is parsed, and the options are validated even if the key does not exist.

use alloc::format;

use super::arguments;
use super::position::member_point;
use crate::command::Args;
use crate::error::{CommandError, Result, SYNTAX};
use crate::types::SortedSet;
use crate::types::geohash::{Point, Shape};

const NO_MEMBER: CommandError = CommandError::fixed("ERR could not decode requested zset member");
const INVALID_COUNT: CommandError = CommandError::fixed("ERR COUNT must be > 0");
const ANY_NEEDS_COUNT: CommandError =
    CommandError::fixed("ERR the ANY argument requires COUNT argument");

/// The leading arguments of a search command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SearchSyntax {
    /// `key longitude latitude radius unit`.
    RadiusOfPoint { can_store: bool },
    /// `key member radius unit`.
    RadiusOfMember { can_store: bool },
    /// `key`, with the center and shape given as options.
    Search,
    /// `destination source`, followed by the options of `Search`.
    SearchStore,
}

/// The sort order of results by distance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Nearest,
    Farthest,
}

/// The key in which to store the results.
#[derive(Clone, Copy, Debug)]
pub(super) struct Destination {
    /// Argument index of the key.
    pub key_index: usize,
    /// Whether to store distances as scores instead of geohashes.
    pub store_distances: bool,
}

/// The search area.
#[derive(Clone, Copy, Debug)]
pub(super) struct SearchArea {
    pub center: Point,
    pub shape: Shape,
    /// Length in meters of the unit in which distances are returned.
    pub unit_m: f64,
}

/// A parsed search request.
#[derive(Clone, Copy, Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "each is an option of the command")]
pub(super) struct Query {
    /// `None` only if the key does not exist.
    pub area: Option<SearchArea>,
    pub order: Option<Order>,
    /// `COUNT`: the maximum number of results. At least 1.
    pub count: Option<usize>,
    /// `ANY`: return the first `count` matches instead of the nearest.
    pub any: bool,
    pub with_distance: bool,
    pub with_hash: bool,
    pub with_point: bool,
    pub destination: Option<Destination>,
}

impl Query {
    /// Parses a search request.
    ///
    /// # Errors
    /// Fails on invalid or conflicting arguments, or if the center member is not in `set`.
    pub fn parse(args: &Args<'_>, set: Option<&SortedSet>, syntax: SearchSyntax) -> Result<Query> {
        let mut query = Query::default();
        // The center is unknown if it is a member of a key that does not exist.
        let (mut center, mut shape) = (None, None);
        let position_of =
            |member| set.map(|set| member_point(set, member).ok_or(NO_MEMBER)).transpose();
        let (first_option, can_store) = match syntax {
            SearchSyntax::RadiusOfPoint { can_store } => {
                center = Some(arguments::parse_point(args, 2)?);
                shape = Some(arguments::parse_circle(args, 4)?);
                (6, can_store)
            }
            SearchSyntax::RadiusOfMember { can_store } => {
                center = position_of(args.get(2))?;
                shape = set.map(|_| arguments::parse_circle(args, 3)).transpose()?;
                (5, can_store)
            }
            SearchSyntax::Search => (2, false),
            SearchSyntax::SearchStore => {
                query.destination = Some(Destination { key_index: 1, store_distances: false });
                (3, false)
            }
        };
        let is_search = matches!(syntax, SearchSyntax::Search | SearchSyntax::SearchStore);
        let (mut from_member, mut from_point) = (false, false);
        let mut parser = args.options(first_option);
        while let Some(option) = parser.next_keyword() {
            match &*option {
                b"withdist" => query.with_distance = true,
                b"withhash" => query.with_hash = true,
                b"withcoord" => query.with_point = true,
                b"any" => query.any = true,
                b"asc" => query.order = Some(Order::Nearest),
                b"desc" => query.order = Some(Order::Farthest),
                b"count" => query.count = Some(parser.integer_in(1.., INVALID_COUNT)?),
                b"store" | b"storedist" if can_store => {
                    let key_index = parser.values(1)?.start;
                    let store_distances = &*option == b"storedist";
                    query.destination = Some(Destination { key_index, store_distances });
                }
                b"storedist" if syntax == SearchSyntax::SearchStore => {
                    query.destination = Some(Destination { key_index: 1, store_distances: true });
                }
                b"frommember" if is_search && !from_point => {
                    center = position_of(parser.value()?)?;
                    from_member = true;
                }
                b"fromlonlat" if is_search && !from_member => {
                    center = Some(arguments::parse_point(args, parser.values(2)?.start)?);
                    from_point = true;
                }
                b"byradius"
                    if is_search && !matches!(shape, Some((Shape::Rectangle { .. }, _))) =>
                {
                    shape = Some(arguments::parse_circle(args, parser.values(2)?.start)?);
                }
                b"bybox" if is_search && !matches!(shape, Some((Shape::Circle { .. }, _))) => {
                    shape = Some(arguments::parse_rectangle(args, parser.values(3)?.start)?);
                }
                _ => return Err(SYNTAX),
            }
        }

        let has_details = query.with_distance || query.with_hash || query.with_point;
        if query.destination.is_some() && has_details {
            let subject = if is_search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return Err(CommandError::text(format!(
                "ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        if is_search && !from_member && !from_point {
            return Err(exactly_one_error(args, "FROMMEMBER or FROMLONLAT"));
        }
        if is_search && shape.is_none() {
            return Err(exactly_one_error(args, "BYRADIUS and BYBOX"));
        }
        if query.any && query.count.is_none() {
            return Err(ANY_NEEDS_COUNT);
        }
        query.area =
            center.zip(shape).map(|(center, (shape, unit_m))| SearchArea { center, shape, unit_m });
        Ok(query)
    }
}

/// Builds the error with the command name as the client spelled it.
fn exactly_one_error(args: &Args<'_>, alternatives: &str) -> CommandError {
    let name = quoris_resp::excerpt(args.get(0));
    CommandError::text(format!("ERR exactly one of {alternatives} can be specified for {name}"))
}
