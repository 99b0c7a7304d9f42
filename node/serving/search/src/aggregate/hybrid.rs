//! `FT.HYBRID`: fuses the best matches of a text query with the nearest neighbors of a vector.
//!
//! It is two aggregations with the same columns. Each shard returns its best rows of both. The
//! coordinator keeps the best of all shards, joins them by key, and runs the other steps.
//!
//! Source: <https://redis.io/docs/latest/commands/ft.hybrid/>.

use std::collections::BTreeMap;

use super::clauses::{Clause, Clauses, without_at};
use super::pipeline::{Row, Rows, row_bytes};
use super::plan::Plan;
use super::value::{SortKey, Value};
use super::{Aggregate, Aggregation, merge_rows};
use crate::arguments::{Arguments, parse_integer};
use crate::definition::{Definition, FieldKind};
use crate::error::{Error, Result, invalid};
use crate::index::Index;
use crate::part::{Content, Part};
use crate::query::{GivenVector, VectorLimit};
use crate::request::Execution;
use crate::select::{Options, Scorer};
use crate::value::check_name;
use crate::vector::Metric;
use crate::work::Work;

/// The columns that follow the key. On a shard, [`SIMILARITY`] has the distance.
pub(super) const TEXT_SCORE: usize = 1;
pub(super) const SIMILARITY: usize = 2;
pub(super) const FUSED_SCORE: usize = 3;

const DEFAULT_NEIGHBORS: usize = 10;
const DEFAULT_WINDOW: usize = 20;
const DEFAULT_ROWS: usize = 10;
const RECIPROCAL_RANK: Fusion = Fusion::ReciprocalRank { constant: 60.0 };
const LINEAR: Fusion = Fusion::Linear { weights: [0.3, 0.7] };

#[derive(Debug)]
pub(crate) struct Hybrid {
    pub text: Aggregate,
    pub vector: Aggregate,
    metric: Metric,
    fusion: Fusion,
}

#[derive(Clone, Copy, Debug)]
enum Fusion {
    ReciprocalRank {
        constant: f64,
    },
    /// Of the text score and of the similarity.
    Linear {
        weights: [f64; 2],
    },
}

/// The arguments before the steps.
struct Head<'a> {
    text: &'a [u8],
    filter: &'a [u8],
    vector: GivenVector<'a>,
    fusion: Fusion,
    /// The number of rows that each query contributes.
    window: usize,
    /// The names of the three scores.
    names: [Option<&'a [u8]>; 3],
}

impl Hybrid {
    pub fn parse(definition: &Definition, mut arguments: Arguments<'_>) -> Result<Self> {
        let (mut options, mut clauses) = (Options::new(), Clauses::default());
        (options.syntax.dialect, options.syntax.ignores_tag_scores) = (2, true);
        let Head { text, filter, mut vector, fusion, window, names } =
            Head::parse(&mut arguments, &mut options)?;
        while let Some(option) = arguments.keyword() {
            match option.as_str() {
                "PARAMS" | "TIMEOUT" | "DIALECT" | "FORMAT" | "EXPLAINSCORE" => {
                    options.parse_option(&option, &mut arguments)?;
                }
                "NOSORT" => {}
                "WITHCURSOR" | "ADDSCORES" => return Err(Error::unsupported(&option)),
                _ if clauses.parse(&option, &mut arguments)? => {}
                _ => return Err(invalid!("Unknown argument `{option}`")),
            }
        }
        if !clauses.steps.iter().any(|step| matches!(step, Clause::Limit { .. })) {
            clauses.steps.push(Clause::Limit { offset: 0, count: DEFAULT_ROWS });
        }
        let mut neighbors = window;
        if let VectorLimit::Count(count) = &mut vector.limit {
            *count = window.min(*count);
            neighbors = *count;
        }
        let (text_plan, vector_plan) =
            Plan::for_fusion(&clauses, definition, &options.syntax, names, [window, neighbors])?;
        let mut text = options.clone().finish(definition, text, true)?;
        text.is_scored = text.has_scored_terms || !text.scorer.reads_terms();
        options.syntax.vector = Some(vector);
        let vector = options.finish(definition, filter, false)?;
        let ([], [clause]) = (&text.query.vectors[..], &vector.query.vectors[..]) else {
            return Err(invalid!("Vector expressions are not allowed in the queries of FT.HYBRID"));
        };
        let FieldKind::Vector(schema) = definition.fields[clause.field].kind else {
            unreachable!("a vector clause has a vector field")
        };
        Ok(Hybrid {
            text: Aggregate { selection: text, plan: text_plan, step_bytes: clauses.bytes },
            vector: Aggregate { selection: vector, plan: vector_plan, step_bytes: clauses.bytes },
            metric: schema.metric,
            fusion,
        })
    }

    pub fn execute<'a>(
        &'a self,
        index: &'a Index,
        execution: &mut Execution<'a>,
    ) -> Result<Content> {
        let parts = [self.text.execute(index, execution)?, self.vector.execute(index, execution)?];
        let [Content::Aggregate(text), Content::Aggregate(vector)] = parts else {
            unreachable!("ordered rows are not grouped")
        };
        Ok(Content::Hybrid([text, vector]))
    }

    pub(super) fn merge(&self, parts: Vec<Part>, work: &mut Work<'_>) -> Result<Aggregation> {
        let sides = parts.into_iter().map(|Part(content)| match content {
            Content::Hybrid([text, vector]) => {
                Ok((Content::Aggregate(text), Content::Aggregate(vector)))
            }
            _ => Err(Error::Malformed),
        });
        let (text, vector): (Vec<_>, Vec<_>) = sides.collect::<Result<_>>()?;
        let mut joined = BTreeMap::<Value, Row>::new();
        for (side, (aggregate, parts)) in
            [(&self.text, text), (&self.vector, vector)].into_iter().enumerate()
        {
            let (rows, column) =
                (merge_rows(&aggregate.plan, parts, work)?.rows, TEXT_SCORE + side);
            let best = rows.first().and_then(|row| row[column].to_number()).unwrap_or_default();
            for (rank, row) in rows.into_iter().enumerate() {
                work.spend(300)?;
                let score =
                    self.score(column, row[column].to_number().ok_or(Error::Malformed)?, best);
                let share = match self.fusion {
                    Fusion::ReciprocalRank { constant } => 1.0 / (constant + (rank + 1) as f64),
                    Fusion::Linear { weights } => weights[side] * score,
                };
                if joined.contains_key(&row[0]) {
                    work.release(row_bytes(&row));
                }
                let row = joined.entry(row[0].clone()).or_insert(row);
                row[column] = Value::Number(score);
                row[FUSED_SCORE] =
                    Value::Number(row[FUSED_SCORE].to_number().unwrap_or_default() + share);
            }
        }
        let mut rows = Rows { total: joined.len(), rows: joined.into_values().collect() };
        rows.sort(&[SortKey { column: FUSED_SCORE, descending: true }], usize::MAX, work)?;
        self.text.plan.steps.iter().try_for_each(|step| rows.run(step, work))?;
        Aggregation::new(&self.text.plan, rows, work)
    }

    /// Converts what a shard has sent in a column. `best` is that of the first row.
    fn score(&self, column: usize, value: f64, best: f64) -> f64 {
        match (column, self.metric) {
            (SIMILARITY, Metric::L2) => 1.0 / (1.0 + value),
            (SIMILARITY, _) => 1.0 - value / 2.0,
            _ if self.text.selection.scorer == Scorer::Bm25Normalized && best > 0.0 => value / best,
            _ => value,
        }
    }
}

impl<'a> Head<'a> {
    fn parse(arguments: &mut Arguments<'a>, options: &mut Options<'a>) -> Result<Self> {
        if !arguments.accept("SEARCH") {
            return Err(invalid!("SEARCH argument is required"));
        }
        let (text, mut text_name) = (arguments.value("SEARCH")?, None);
        loop {
            match arguments.keyword().as_deref() {
                Some("SCORER") => options.parse_option("SCORER", arguments)?,
                Some("YIELD_SCORE_AS") => text_name = Some(name(arguments)?),
                Some("VSIM") => break,
                Some(option) => return Err(invalid!("Unknown argument `{option}` in SEARCH")),
                None => return Err(invalid!("VSIM argument is required")),
            }
        }
        let field = without_at(arguments.value("VSIM")?);
        let parameter = arguments.value("VSIM")?.strip_prefix(b"$").ok_or_else(|| {
            invalid!("Invalid vector argument, expected the name of a parameter that starts with $")
        })?;
        let limit = VectorLimit::Count(DEFAULT_NEIGHBORS);
        let mut head = Head {
            text,
            filter: b"*",
            vector: GivenVector { field, parameter, limit, attributes: Vec::new() },
            fusion: RECIPROCAL_RANK,
            window: DEFAULT_WINDOW,
            names: [text_name, None, None],
        };
        if let Some(method) = ["KNN", "RANGE"].into_iter().find(|method| arguments.accept(method)) {
            head.parse_method(method, Arguments::new(arguments.list(method)?))?;
        }
        let accept_name = |arguments: &mut Arguments<'a>, known: Option<&'a [u8]>| {
            if arguments.accept("YIELD_SCORE_AS") { name(arguments).map(Some) } else { Ok(known) }
        };
        head.names[1] = accept_name(arguments, head.names[1])?;
        if arguments.accept("FILTER") {
            head.filter = parse_filter(arguments)?;
        }
        head.names[1] = accept_name(arguments, head.names[1])?;
        if arguments.accept("COMBINE") {
            head.fusion =
                arguments.choice("COMBINE", &[("RRF", RECIPROCAL_RANK), ("LINEAR", LINEAR)])?;
            head.parse_fusion(Arguments::new(arguments.list("COMBINE")?))?;
            head.names[2] = accept_name(arguments, head.names[2])?;
        }
        Ok(head)
    }

    fn parse_method(&mut self, method: &str, mut list: Arguments<'a>) -> Result {
        let mut limit = None;
        while let Some(option) = list.keyword() {
            match (method, option.as_str()) {
                ("KNN", "K") => limit = Some(VectorLimit::Count(list.integer("K")?)),
                ("RANGE", "RADIUS") => {
                    limit = Some(VectorLimit::Radius(non_negative(&mut list, &option)?))
                }
                (_, "YIELD_SCORE_AS") => self.names[1] = Some(name(&mut list)?),
                _ => {
                    self.vector.attributes.push((option.to_ascii_lowercase(), list.value(&option)?))
                }
            }
        }
        let required = if method == "KNN" { "K" } else { "RADIUS" };
        self.vector.limit =
            limit.ok_or_else(|| invalid!("Missing required argument {required}"))?;
        Ok(())
    }

    fn parse_fusion(&mut self, mut list: Arguments<'a>) -> Result {
        while let Some(option) = list.keyword() {
            match (option.as_str(), &mut self.fusion) {
                ("WINDOW", _) => match list.integer(&option)? {
                    0 => return Err(out_of_bounds(&option)),
                    window => self.window = window,
                },
                ("YIELD_SCORE_AS", _) => self.names[2] = Some(name(&mut list)?),
                ("CONSTANT", Fusion::ReciprocalRank { constant: value })
                | ("ALPHA", Fusion::Linear { weights: [value, _] })
                | ("BETA", Fusion::Linear { weights: [_, value] }) => {
                    *value = non_negative(&mut list, &option)?
                }
                _ => return Err(invalid!("Unknown argument `{option}` in COMBINE")),
            }
        }
        Ok(())
    }
}

/// Parses a query and the hints on how to apply it, which may have a count before them.
fn parse_filter<'a>(arguments: &mut Arguments<'a>) -> Result<&'a [u8]> {
    let is_counted = arguments.clone().next().and_then(parse_integer).is_some();
    let mut counted = Arguments::new(if is_counted { arguments.list("FILTER")? } else { &[] });
    let list = if is_counted { &mut counted } else { arguments };
    let filter = list.value("FILTER")?;
    while let Some(hint) = ["POLICY", "BATCH_SIZE"].into_iter().find(|hint| list.accept(hint)) {
        list.value(hint)?;
    }
    counted
        .keyword()
        .map_or(Ok(filter), |option| Err(invalid!("Unknown argument `{option}` in FILTER")))
}

fn name<'a>(arguments: &mut Arguments<'a>) -> Result<&'a [u8]> {
    let name = arguments.value("YIELD_SCORE_AS")?;
    check_name(name).map(|()| name)
}

fn non_negative(arguments: &mut Arguments<'_>, option: &str) -> Result<f64> {
    Some(arguments.number(option)?)
        .filter(|it| (0.0..f64::INFINITY).contains(it))
        .ok_or_else(|| out_of_bounds(option))
}

fn out_of_bounds(option: &str) -> Error {
    invalid!("Bad arguments for {option}: Value is outside acceptable bounds")
}
