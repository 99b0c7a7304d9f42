//! Argument parsing for geospatial searches.
//!
//! All search commands share one parser, because their grammars differ only in the leading
//! arguments. Errors are reported in the same order as in Redis: a member is looked up as soon as
//! it is parsed, and the options are validated even if the key does not exist.

use alloc::format;
use alloc::string::String;

use super::arguments;
use super::position::member_point;
use crate::command::Args;
use crate::commands::options;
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

/// Parser state for a [`Query`].
struct Parser<'p, 'a> {
    args: &'p Args<'a>,
    /// The sorted set to search.
    set: Option<&'p SortedSet>,
    syntax: SearchSyntax,
    query: Query,
    center: Center,
    /// The shape, and the length in meters of the unit that it was given in.
    shape: Option<(Shape, f64)>,
    /// The `STOREDIST` flag of `GEOSEARCHSTORE`, which takes no key.
    store_distances: bool,
}

/// The center of the search: a member's position or explicit coordinates.
#[derive(Clone, Copy, Debug)]
enum Center {
    Unspecified,
    /// `None` if the key does not exist.
    Member(Option<Point>),
    Point(Point),
}

impl Query {
    /// Parses a search request.
    ///
    /// # Errors
    /// Fails on invalid or conflicting arguments, or if the center member is not in `set`.
    pub fn parse(args: &Args<'_>, set: Option<&SortedSet>, syntax: SearchSyntax) -> Result<Query> {
        let mut parser = Parser {
            args,
            set,
            syntax,
            query: Query::default(),
            center: Center::Unspecified,
            shape: None,
            store_distances: false,
        };
        let mut index = parser.parse_positional_args()?;
        while let Some(arg) = args.try_get(index) {
            index += 1 + parser.parse_option(arg, index + 1)?;
        }
        parser.into_query()
    }
}

impl Parser<'_, '_> {
    /// Parses the positional arguments and returns the index of the first option.
    fn parse_positional_args(&mut self) -> Result<usize> {
        match self.syntax {
            SearchSyntax::RadiusOfPoint { .. } => {
                self.center = Center::Point(arguments::parse_point(self.args, 2)?);
                self.shape = Some(arguments::parse_circle(self.args, 4)?);
                Ok(6)
            }
            SearchSyntax::RadiusOfMember { .. } => {
                if self.set.is_some() {
                    self.center = Center::Member(self.member_position(2)?);
                    self.shape = Some(arguments::parse_circle(self.args, 3)?);
                }
                Ok(5)
            }
            SearchSyntax::Search => Ok(2),
            SearchSyntax::SearchStore => Ok(3),
        }
    }

    /// Parses an option whose values start at `index`, and returns how many values it consumed.
    fn parse_option(&mut self, arg: &[u8], index: usize) -> Result<usize> {
        let remaining = self.args.len() - index;
        let query = &mut self.query;
        match () {
            () if options::is(arg, "withdist") => query.with_distance = true,
            () if options::is(arg, "withhash") => query.with_hash = true,
            () if options::is(arg, "withcoord") => query.with_point = true,
            () if options::is(arg, "any") => query.any = true,
            () if options::is(arg, "asc") => query.order = Some(Order::Nearest),
            () if options::is(arg, "desc") => query.order = Some(Order::Farthest),
            () if options::is(arg, "count") && remaining >= 1 => {
                let count = options::integer(self.args.get(index))?;
                query.count =
                    Some(usize::try_from(count).ok().filter(|n| *n > 0).ok_or(INVALID_COUNT)?);
                return Ok(1);
            }
            () => {
                return match self.syntax {
                    SearchSyntax::Search | SearchSyntax::SearchStore => {
                        self.parse_search_option(arg, index)
                    }
                    SearchSyntax::RadiusOfPoint { can_store }
                    | SearchSyntax::RadiusOfMember { can_store } => {
                        self.parse_store_option(arg, index, can_store)
                    }
                };
            }
        }
        Ok(0)
    }

    /// Parses `STORE key` or `STOREDIST key` of the `GEORADIUS` family.
    fn parse_store_option(&mut self, arg: &[u8], index: usize, can_store: bool) -> Result<usize> {
        let store_distances = options::is(arg, "storedist");
        if can_store && (store_distances || options::is(arg, "store")) && index < self.args.len() {
            self.query.destination = Some(Destination { key_index: index, store_distances });
            return Ok(1);
        }
        Err(SYNTAX)
    }

    /// Parses an option that only `GEOSEARCH` and `GEOSEARCHSTORE` accept.
    fn parse_search_option(&mut self, arg: &[u8], index: usize) -> Result<usize> {
        let remaining = self.args.len() - index;
        let is_circle = matches!(self.shape, Some((Shape::Circle { .. }, _)));
        let is_rectangle = matches!(self.shape, Some((Shape::Rectangle { .. }, _)));
        match (arg, self.center) {
            (_, Center::Unspecified | Center::Member(_))
                if options::is(arg, "frommember") && remaining >= 1 =>
            {
                self.center = Center::Member(self.member_position(index)?);
                Ok(1)
            }
            (_, Center::Unspecified | Center::Point(_))
                if options::is(arg, "fromlonlat") && remaining >= 2 =>
            {
                self.center = Center::Point(arguments::parse_point(self.args, index)?);
                Ok(2)
            }
            _ if options::is(arg, "byradius") && remaining >= 2 && !is_rectangle => {
                self.shape = Some(arguments::parse_circle(self.args, index)?);
                Ok(2)
            }
            _ if options::is(arg, "bybox") && remaining >= 3 && !is_circle => {
                self.shape = Some(arguments::parse_rectangle(self.args, index)?);
                Ok(3)
            }
            _ if options::is(arg, "storedist") && self.syntax == SearchSyntax::SearchStore => {
                self.store_distances = true;
                Ok(0)
            }
            _ => Err(SYNTAX),
        }
    }

    fn member_position(&self, index: usize) -> Result<Option<Point>> {
        let Some(set) = self.set else { return Ok(None) };
        member_point(set, self.args.get(index)).map(Some).ok_or(NO_MEMBER)
    }

    /// Validates the combination of options.
    fn into_query(mut self) -> Result<Query> {
        if self.syntax == SearchSyntax::SearchStore {
            let store_distances = self.store_distances;
            self.query.destination = Some(Destination { key_index: 1, store_distances });
        }
        let query = self.query;
        let has_details = query.with_distance || query.with_hash || query.with_point;
        if query.destination.is_some() && has_details {
            return Err(self.store_conflict_error());
        }
        if matches!(self.syntax, SearchSyntax::Search | SearchSyntax::SearchStore) {
            if matches!(self.center, Center::Unspecified) {
                return Err(self.exactly_one_error("FROMMEMBER or FROMLONLAT"));
            }
            if self.shape.is_none() {
                return Err(self.exactly_one_error("BYRADIUS and BYBOX"));
            }
        }
        if query.any && query.count.is_none() {
            return Err(ANY_NEEDS_COUNT);
        }
        let center = match self.center {
            Center::Unspecified => None,
            Center::Member(point) => point,
            Center::Point(point) => Some(point),
        };
        let area = center.zip(self.shape).map(|(center, (shape, unit_m))| SearchArea {
            center,
            shape,
            unit_m,
        });
        Ok(Query { area, ..query })
    }

    fn store_conflict_error(&self) -> CommandError {
        let subject = match self.syntax {
            SearchSyntax::SearchStore => "GEOSEARCHSTORE",
            _ => "STORE option in GEORADIUS",
        };
        CommandError::text(format!(
            "ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
        ))
    }

    /// Builds the error with the command name as the client spelled it.
    fn exactly_one_error(&self, alternatives: &str) -> CommandError {
        let name = String::from_utf8_lossy(self.args.get(0));
        CommandError::text(format!("ERR exactly one of {alternatives} can be specified for {name}"))
    }
}
