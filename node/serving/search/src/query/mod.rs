//! The query language.
//!
//! A parsed query refers to fields by position, and its parameters are substituted. Stop words are
//! gone: a clause that has nothing else is dropped, and a query without clauses matches nothing.
//!
//! Source: <https://redis.io/docs/latest/develop/ai/search-and-query/advanced-concepts/query_syntax/>.

mod explain;
mod parse;
mod pattern;
mod predicates;
mod scanner;
mod words;

use std::collections::BTreeMap;
use std::sync::Arc;

use quoris_engine::types::geohash::Point;
use quoris_resp::parse_double;

pub(crate) use self::parse::parse;
pub(crate) use self::pattern::Pattern;
use crate::arguments::lookup;
use crate::error::{Error, Result, invalid};
use crate::shape::{Relation, Shape, System};
use crate::work::Work;

/// The longest fuzzy term, and the longest pattern from its first wildcard on.
pub(crate) const EXPANDED_BYTES_MAX: usize = 256;

/// The options of a request that affect the meaning of its query.
#[derive(Clone, Default)]
pub(crate) struct Syntax<'a> {
    pub dialect: u8,
    pub parameters: BTreeMap<&'a [u8], &'a [u8]>,
    /// `INFIELDS`
    pub fields: Option<&'a [&'a [u8]]>,
    pub is_verbatim: bool,
    pub keeps_stop_words: bool,
    pub proximity: Proximity,
    pub ignores_tag_scores: bool,
    /// A vector clause that applies to the matches of the query.
    pub vector: Option<GivenVector<'a>>,
}

#[derive(Clone)]
pub(crate) struct GivenVector<'a> {
    pub field: &'a [u8],
    /// The name of the parameter that has the vector.
    pub parameter: &'a [u8],
    pub limit: VectorLimit,
    /// Their names are in lower case.
    pub attributes: Vec<(String, &'a [u8])>,
}

#[derive(Clone, Copy)]
pub(crate) enum VectorLimit {
    Count(usize),
    Radius(f64),
}

#[derive(Debug)]
pub(crate) struct Query {
    pub root: Node,
    /// The text terms, to which [`Node::Term`] refers.
    pub terms: Vec<Term>,
    /// The clauses on tag fields, to which [`Node::Tags`] refers.
    pub tags: Vec<TagClause>,
    /// The vectors, to which [`Node::VectorRange`] and [`Nearest`] refer.
    pub vectors: Vec<VectorClause>,
    /// The clauses to which [`Node::Shape`] refers.
    pub shapes: Vec<ShapeClause>,
    /// The `KNN` clause, which applies to the matches of `root`.
    pub nearest: Option<Nearest>,
    /// Tags before `KNN` only filter, so that the nearest neighbor comes first.
    pub scores_tags: bool,
    /// The number of [`Group`]s.
    pub groups: usize,
    /// An upper bound.
    pub memory_bytes: usize,
}

#[derive(Debug)]
pub(crate) enum Node {
    All,
    Nothing,
    Term(usize),
    Tags(usize),
    /// Both bounds are inclusive.
    Numeric {
        field: usize,
        min: f64,
        max: f64,
    },
    Geo {
        field: usize,
        center: Point,
        radius_m: f64,
    },
    Shape(usize),
    VectorRange {
        vector: usize,
        radius: f64,
    },
    Missing {
        field: usize,
    },
    And(Group),
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Matches everything, and scores like its child.
    Optional(Box<Node>),
    Weighted(f64, Box<Node>),
}

/// An intersection.
#[derive(Debug)]
pub(crate) struct Group {
    /// Unique in the query.
    pub number: usize,
    pub children: Vec<Node>,
    pub proximity: Proximity,
}

/// Constrains the positions of the text terms in a [`Group`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Proximity {
    /// The most other words between the terms, in total.
    pub slop: Option<usize>,
    pub is_in_order: bool,
}

impl Proximity {
    pub const PHRASE: Proximity = Proximity { slop: Some(0), is_in_order: true };
}

#[derive(Debug)]
pub(crate) struct Term {
    pub matcher: Matcher,
    /// The text fields to search, in ascending order.
    pub fields: Arc<[usize]>,
    /// Whether it also matches the words that sound alike. `None` if no field allows that.
    pub is_phonetic: Option<bool>,
}

impl Term {
    /// The phonetic code by which it matches.
    pub fn sound(&self) -> Option<String> {
        match &self.matcher {
            Matcher::Stemmed(word) if self.is_phonetic == Some(true) => crate::phonetic::code(word),
            _ => None,
        }
    }
}

#[derive(Debug)]
pub(crate) enum Matcher {
    Exact(String),
    /// The word, its stem, and the words with that stem.
    Stemmed(String),
    Pattern(Pattern),
    /// The words up to a Levenshtein distance.
    Fuzzy(String, usize),
}

/// Matches the documents with a tag that matches any of the patterns.
#[derive(Debug)]
pub(crate) struct TagClause {
    pub field: usize,
    pub patterns: Vec<Pattern>,
}

#[derive(Debug)]
pub(crate) struct ShapeClause {
    pub field: usize,
    pub system: System,
    pub relation: Relation,
    pub shape: Shape,
    text: Vec<u8>,
}

fn shape_error(error: Error) -> Error {
    match error {
        Error::Invalid(reason) => invalid!("Error querying geoshape index: {reason}"),
        error => error,
    }
}

#[derive(Debug)]
pub(crate) struct VectorClause {
    pub field: usize,
    /// It has the length that the field requires.
    pub vector: Vec<u8>,
    /// The attribute that receives the distance.
    pub alias: Option<Vec<u8>>,
    /// `EF_RUNTIME`
    pub ef_runtime: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Nearest {
    pub vector: usize,
    pub count: usize,
}

impl Query {
    /// Returns the tag clauses that add to scores.
    pub fn scored_tags(&self) -> Vec<usize> {
        if self.scores_tags { self.root.tags() } else { Vec::new() }
    }

    /// This can take too long for the parser, which has no timeout.
    pub fn validate_shapes(&self, work: &mut Work<'_>) -> Result {
        self.shapes.iter().try_for_each(|clause| clause.shape.validate(work)).map_err(shape_error)
    }

    /// Restricts the query to the matches of `filter`, which has no text terms.
    pub fn add_filter(&mut self, filter: Node) {
        let children = vec![std::mem::replace(&mut self.root, Node::Nothing), filter];
        self.root =
            Node::And(Group { number: self.groups, children, proximity: Proximity::default() });
        self.groups += 1;
    }
}

impl Node {
    /// Parses the bounds of a range. `(` makes a bound exclusive.
    pub fn numeric(field: usize, min: &[u8], max: &[u8]) -> Result<Node> {
        let bound = |text: &[u8], name: &str| {
            let number = text.strip_prefix(b"(");
            let value = parse_double(number.unwrap_or(text));
            let value =
                value.ok_or_else(|| invalid!("Bad {name} range: {}", quoris_resp::excerpt(text)));
            value.map(|value| (value, number.is_some()))
        };
        Ok(Node::between(field, bound(min, "lower")?, bound(max, "upper")?))
    }

    /// Each bound comes with whether it is exclusive.
    fn between(field: usize, min: (f64, bool), max: (f64, bool)) -> Node {
        if min == (f64::INFINITY, true) || max == (f64::NEG_INFINITY, true) {
            return Node::Nothing;
        }
        Node::Numeric {
            field,
            min: if min.1 { min.0.next_up() } else { min.0 },
            max: if max.1 { max.0.next_down() } else { max.0 },
        }
    }

    pub fn geo(field: usize, [longitude, latitude, radius, unit]: [&[u8]; 4]) -> Result<Node> {
        const UNITS_M: &[(&str, f64)] =
            &[("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)];
        let center = parse_double(longitude).zip(parse_double(latitude));
        let center = center.map(|(longitude, latitude)| Point { longitude, latitude });
        let center = center
            .filter(|it| it.is_valid())
            .ok_or_else(|| invalid!("Invalid GeoFilter lat/lon"))?;
        let radius = parse_double(radius).filter(|it| *it > 0.0 && it.is_finite());
        let radius = radius.ok_or_else(|| invalid!("Invalid GeoFilter radius"))?;
        let unit_m = lookup(UNITS_M, unit).ok_or_else(|| invalid!("Invalid GeoFilter unit"))?;
        Ok(Node::Geo { field, center, radius_m: radius * unit_m })
    }

    /// Returns the text terms that can occur in a match, in ascending order.
    pub fn terms(&self) -> Vec<usize> {
        self.leaves(|node| if let Node::Term(term) = node { Some(*term) } else { None })
    }

    /// Returns the tag clauses that a match can satisfy.
    pub fn tags(&self) -> Vec<usize> {
        self.leaves(|node| if let Node::Tags(clause) = node { Some(*clause) } else { None })
    }

    /// Collects from the clauses that are not negated.
    fn leaves(&self, select: fn(&Node) -> Option<usize>) -> Vec<usize> {
        match self {
            Node::And(Group { children, .. }) | Node::Or(children) => {
                children.iter().flat_map(|child| child.leaves(select)).collect()
            }
            Node::Optional(child) | Node::Weighted(_, child) => child.leaves(select),
            _ => Vec::from_iter(select(self)),
        }
    }
}
