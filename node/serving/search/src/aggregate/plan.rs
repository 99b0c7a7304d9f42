//! Resolves the names in an aggregation, and divides its steps between shards and coordinator.

use std::collections::BTreeMap;

use quoris_resp::excerpt;

use super::clauses::{Clause, Clauses, Load, Reduce, without_at};
use super::cursors::CursorOptions;
use super::expression::{Expression, Scope};
use super::group::Grouping;
use super::hybrid::{FUSED_SCORE, SIMILARITY, TEXT_SCORE};
use super::input::{Conversion, Extent, Input};
use super::pipeline::{Computation, Step};
use super::reducers::Reducer;
use super::value::{SortKey, Value};
use crate::arguments::Arguments;
use crate::definition::{Definition, Flag, KeyType};
use crate::error::{Result, invalid};
use crate::query::{Query, Syntax};
use crate::select::{Scorer, Selection};

/// The rows that `SORTBY` keeps without `MAX` and without a later `LIMIT`.
const DEFAULT_SORTED_ROWS: usize = 10;
const SCORE: &[u8] = b"__score";
const INPUTS_MAX: usize = 4096;
const SAMPLE_SIZE_MAX: usize = 1000;

/// The order in which the steps see the documents. The key is always the first column.
const BY_KEY: SortKey = SortKey { column: 0, descending: false };

#[derive(Clone, Debug)]
pub(super) struct Plan {
    /// One for each column before the first `GROUPBY`. `None` if it is computed or never used.
    pub(super) inputs: Vec<Option<Input>>,
    /// The leading steps, which the shards run.
    pub(super) computations: Vec<Computation>,
    /// Each shard, and then the coordinator, keeps this many rows in this total order.
    pub(super) keep: usize,
    pub(super) order: Vec<SortKey>,
    /// Whether the rows beyond `keep` are not matches, and so are not counted.
    pub(super) is_nearest: bool,
    /// Whether the reply is that of `FT.HYBRID`.
    pub(super) is_fused: bool,
    /// The column of the scores, if the coordinator must divide them by the greatest.
    pub(super) normalized: Option<usize>,
    /// The steps that the coordinator runs.
    pub(super) steps: Vec<Step>,
    /// The names and the columns of the properties in the reply.
    pub(super) output: Vec<(Vec<u8>, usize)>,
    /// The column with the names and values of `LOAD *`.
    pub(super) all_fields: Option<usize>,
    pub(super) cursor: Option<CursorOptions>,
}

impl Plan {
    pub fn new(
        clauses: &Clauses<'_>,
        definition: &Definition,
        selection: &Selection,
        parameters: &BTreeMap<&[u8], &[u8]>,
    ) -> Result<Self> {
        let mut planner = Planner::new(clauses, definition, selection.dialect, parameters);
        let Query { vectors, nearest, .. } = &selection.query;
        let nearest = nearest.map(|it| (planner.input(Input::Distance(it.vector), true), it.count));
        for (position, clause) in vectors.iter().enumerate() {
            if let Some(name) = &clause.alias {
                planner.declare(name, Input::Distance(position));
            }
        }
        let score = clauses.adds_scores.then(|| planner.declare(SCORE, Input::Score));
        let normalized = score.filter(|_| selection.scorer == Scorer::Bm25Normalized);
        planner.add(clauses)?;
        Ok(planner.finish(nearest, normalized, clauses.cursor))
    }

    /// Returns the plans of the text query and of the vector query of [`Hybrid`](super::Hybrid), which
    /// keep `counts` rows. `names` are those of the columns of the scores.
    pub fn for_fusion(
        clauses: &Clauses<'_>,
        definition: &Definition,
        syntax: &Syntax<'_>,
        names: [Option<&[u8]>; 3],
        counts: [usize; 2],
    ) -> Result<(Self, Self)> {
        let mut planner = Planner::new(clauses, definition, syntax.dialect, &syntax.parameters);
        let columns = [
            planner.input(Input::Score, true),
            planner.input(Input::Distance(0), true),
            planner.computed_column(),
        ];
        debug_assert_eq!(columns, [TEXT_SCORE, SIMILARITY, FUSED_SCORE]);
        if clauses.loads.is_empty() {
            planner.name(b"__key", 0);
            planner.name(names[2].unwrap_or(SCORE), FUSED_SCORE);
        }
        let named: Vec<_> = names
            .into_iter()
            .zip(columns)
            .filter_map(|(name, column)| Some((name?, column)))
            .collect();
        for (name, column) in &named {
            if planner.columns.get(*name).is_some_and(|other| other != column) {
                return Err(invalid!("Property `{}` specified more than once", excerpt(name)));
            }
            planner.name(name, *column);
        }
        for Load { identifier, name } in &clauses.loads {
            let mut scores = named.iter().chain(&[(SCORE, FUSED_SCORE)]);
            if let Some((_, column)) = scores.find(|it| it.0 == *identifier) {
                planner.name(name, *column);
            }
        }
        planner.columns.entry(SCORE.to_vec()).or_insert(FUSED_SCORE);
        planner.add(clauses)?;
        let mut vector = planner.finish(Some((SIMILARITY, counts[1])), None, None);
        vector.is_fused = true;
        let order = vec![SortKey { column: TEXT_SCORE, descending: true }, BY_KEY];
        let mut text = Plan { order, keep: counts[0], ..vector.clone() };
        (text.inputs[SIMILARITY], vector.inputs[TEXT_SCORE]) = (None, None);
        Ok((text, vector))
    }

    /// The first of the coordinator's steps, if it is a `GROUPBY` that the shards can begin.
    pub(super) fn shard_grouping(&self) -> Option<&Grouping> {
        let needs_all_rows = self.order.len() > 1 || self.normalized.is_some();
        match self.steps.first() {
            Some(Step::Group(grouping)) if !needs_all_rows => Some(grouping),
            _ => None,
        }
    }

    /// Whether the shards must compute text scores.
    pub fn needs_scores(&self) -> bool {
        self.inputs.iter().any(|input| matches!(input, Some(Input::Score)))
    }

    /// Whether the shards must find the query terms that each document contains.
    pub fn needs_terms(&self) -> bool {
        self.inputs.iter().any(|input| matches!(input, Some(Input::Terms)))
    }
}

struct Planner<'a> {
    definition: &'a Definition,
    dialect: u8,
    parameters: &'a BTreeMap<&'a [u8], &'a [u8]>,
    /// All uses of a parameter share one copy.
    used_parameters: BTreeMap<&'a [u8], Value>,
    loads_all: bool,
    /// The columns before the first `GROUPBY`, each with whether anything reads it.
    inputs: Vec<(Option<Input>, bool)>,
    /// The number of columns since the last `GROUPBY`, if there was one.
    group_width: Option<usize>,
    /// The columns that steps read, by name.
    columns: BTreeMap<Vec<u8>, usize>,
    output: Vec<(Vec<u8>, usize)>,
    steps: Vec<Step>,
}

impl<'a> Planner<'a> {
    fn new(
        clauses: &Clauses<'_>,
        definition: &'a Definition,
        dialect: u8,
        parameters: &'a BTreeMap<&'a [u8], &'a [u8]>,
    ) -> Self {
        Planner {
            definition,
            dialect,
            parameters,
            used_parameters: BTreeMap::new(),
            loads_all: clauses.loads_all,
            inputs: vec![(Some(Input::Key), true)],
            group_width: None,
            columns: BTreeMap::new(),
            output: Vec::new(),
            steps: Vec::new(),
        }
    }

    fn add(&mut self, clauses: &Clauses<'_>) -> Result {
        clauses.loads.iter().try_for_each(|load| self.load(load))?;
        for (position, clause) in clauses.steps.iter().enumerate() {
            let step = self.step(clause, &clauses.steps[position + 1..])?;
            self.steps.push(step);
        }
        Ok(())
    }

    fn input(&mut self, input: Input, is_used: bool) -> usize {
        self.inputs.push((Some(input), is_used));
        self.inputs.len() - 1
    }

    fn declare(&mut self, name: &[u8], input: Input) -> usize {
        let column = self.input(input, false);
        self.name(name, column)
    }

    /// Adds a property to the reply, or replaces the one with this name.
    fn name(&mut self, name: &[u8], column: usize) -> usize {
        let is_known = self.columns.insert(name.to_vec(), column).is_some();
        match is_known.then(|| self.output.iter_mut().find(|shown| shown.0 == name)).flatten() {
            Some(shown) => shown.1 = column,
            None => self.output.push((name.to_vec(), column)),
        }
        column
    }

    fn computed_column(&mut self) -> usize {
        if let Some(width) = &mut self.group_width {
            *width += 1;
            return *width - 1;
        }
        self.inputs.push((None, false));
        self.inputs.len() - 1
    }

    fn load(&mut self, &Load { identifier, name }: &Load<'_>) -> Result {
        if self.columns.contains_key(name) {
            return Ok(());
        }
        self.check_inputs()?;
        let input = Input::resolve(self.definition, identifier)?;
        let Input::Attribute(source, conversion @ (Conversion::Number | Conversion::Json)) = input
        else {
            self.declare(name, input);
            return Ok(());
        };
        // The reply shows the attribute as it is stored, but steps read its converted value.
        let stored = Conversion::Stored { dialect: self.dialect };
        self.declare(name, Input::Attribute(source.clone(), stored));
        let column = self.input(Input::Attribute(source, conversion), false);
        self.columns.insert(name.to_vec(), column);
        Ok(())
    }

    /// Returns the column of a property. Before any `GROUPBY`, it loads the key or a field of the
    /// schema on its first use, and after `LOAD *` any field of a hash.
    fn column(&mut self, name: &[u8], extent: Extent) -> Result<Option<usize>> {
        if self.group_width.is_none() && !self.columns.contains_key(name) {
            let definition = self.definition;
            if name == b"__key" || self.loads_all && definition.key_type == KeyType::Hash {
                self.load(&Load { identifier: name, name })?;
            } else if let Some(field) = definition.field(name) {
                self.declare(name, Input::unloaded(&definition.fields[field]));
            }
        }
        match (self.columns.get(name).copied(), self.group_width) {
            (Some(column), None) => self.use_input(column, extent).map(Some),
            (column, _) => Ok(column),
        }
    }

    /// Marks an input as used, and returns the column that has `extent` of it. Before dialect 3, a
    /// JSON path has only its first value.
    fn use_input(&mut self, column: usize, extent: Extent) -> Result<usize> {
        let extent = if self.dialect < 3 { Extent::First } else { extent };
        let (input, is_used) = &mut self.inputs[column];
        match input.as_ref().and_then(|input| input.with_extent(extent)) {
            Some(other) if *is_used => {
                self.check_inputs()?;
                return Ok(self.input(other, true));
            }
            Some(other) => *input = Some(other),
            None => {}
        }
        *is_used = true;
        Ok(column)
    }

    fn check_inputs(&self) -> Result {
        if self.inputs.len() >= INPUTS_MAX {
            return Err(invalid!("An aggregation loads too many properties"));
        }
        Ok(())
    }

    /// Resolves a name in `GROUPBY`, `REDUCE` or `SORTBY`.
    fn key(&mut self, name: &[u8], extent: Extent) -> Result<usize> {
        let name = without_at(name);
        let unknown = || invalid!("Property `{}` not loaded nor in schema", excerpt(name));
        self.column(name, extent)?.ok_or_else(unknown)
    }

    fn sort_key(&mut self, name: &[u8], arguments: &mut Arguments<'_>) -> Result<SortKey> {
        let descending = !arguments.accept("ASC") && arguments.accept("DESC");
        Ok(SortKey { column: self.key(name, Extent::First)?, descending })
    }

    fn step(&mut self, clause: &Clause<'_>, later: &[Clause<'_>]) -> Result<Step> {
        Ok(match *clause {
            Clause::Apply { expression, name } => {
                let expression = Expression::parse(expression, self)?;
                let column = self.computed_column();
                Step::Compute(Computation::Apply { expression, column: self.name(name, column) })
            }
            Clause::Filter(text) => {
                Step::Compute(Computation::Filter(Expression::parse(text, self)?))
            }
            Clause::Limit { offset, count } => Step::Limit { offset, count },
            Clause::Sort { keys: names, max } => {
                let (mut names, mut keys) = (Arguments::new(names), Vec::new());
                while let Some(name) = names.next() {
                    if !name.starts_with(b"@") {
                        return Err(invalid!(
                            "MISSING ASC or DESC after sort field ({})",
                            excerpt(name)
                        ));
                    }
                    keys.push(self.sort_key(name, &mut names)?);
                }
                let mut stage = later.iter().take_while(|it| !matches!(it, Clause::Group { .. }));
                let is_limited =
                    stage.any(|it| matches!(it, Clause::Limit { .. } | Clause::Sort { .. }));
                let keep = max.unwrap_or(if is_limited { usize::MAX } else { DEFAULT_SORTED_ROWS });
                Step::Sort { keys, keep }
            }
            Clause::Group { keys, ref reducers } => self.group(keys, reducers)?,
        })
    }

    fn group(&mut self, names: &[&[u8]], clauses: &[Reduce<'_>]) -> Result<Step> {
        if let Some(name) = names.iter().map(|name| excerpt(name)).find(|it| !it.starts_with('@')) {
            return Err(invalid!(
                "Bad arguments for GROUPBY: Unknown property `{name}`. Did you mean `@{name}`?"
            ));
        }
        let keys = names.iter().map(|name| self.key(name, Extent::All)).collect::<Result<_>>()?;
        let reducers = clauses.iter().map(|reduce| self.reducer(reduce)).collect::<Result<_>>()?;
        self.end_stage();
        self.columns.clear();
        self.output.clear();
        self.group_width = Some(0);
        for name in names.iter().map(|name| &name[1..]).chain(clauses.iter().map(|it| &*it.name)) {
            if self.columns.contains_key(name) {
                return Err(invalid!("Property `{}` specified more than once", excerpt(name)));
            }
            let column = self.computed_column();
            self.name(name, column);
        }
        Ok(Step::Group(Grouping { keys, reducers, width: 0 }))
    }

    /// Tells the last `GROUPBY` how many columns its rows need.
    fn end_stage(&mut self) {
        let last = self.steps.iter_mut().rfind(|step| matches!(step, Step::Group(_)));
        if let (Some(Step::Group(Grouping { width, .. })), Some(final_width)) =
            (last, self.group_width)
        {
            *width = final_width;
        }
    }

    fn reducer(&mut self, Reduce { function, arguments, .. }: &Reduce<'_>) -> Result<Reducer> {
        let mut arguments = Arguments::new(arguments);
        let extent = if function == "FIRST_VALUE" { Extent::First } else { Extent::All };
        let mut column = || self.key(arguments.value(function)?, extent);
        let reducer = match function.as_str() {
            "COUNT" => Reducer::Count,
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Reducer::CountDistinct(column()?),
            "SUM" => Reducer::Sum(column()?),
            "MIN" => Reducer::Min(column()?),
            "MAX" => Reducer::Max(column()?),
            "AVG" => Reducer::Average(column()?),
            "STDDEV" => Reducer::StandardDeviation(column()?),
            "TOLIST" => Reducer::ToList(column()?),
            "QUANTILE" => match (column()?, arguments.number(function)?) {
                (column, quantile @ 0.0..=1.0) => Reducer::Quantile(column, quantile),
                _ => return Err(invalid!("Percentage must be between 0.0 and 1.0")),
            },
            "RANDOM_SAMPLE" => match (column()?, arguments.integer(function)?) {
                (column, size @ ..=SAMPLE_SIZE_MAX) => Reducer::RandomSample(column, size),
                _ => return Err(invalid!("Sample size too large")),
            },
            "FIRST_VALUE" => {
                let column = column()?;
                let is_ordered = arguments.accept("BY");
                let order =
                    is_ordered.then(|| self.sort_key(arguments.value("BY")?, &mut arguments));
                Reducer::FirstValue(column, order.transpose()?)
            }
            _ => return Err(invalid!("No such reducer: {function}")),
        };
        match arguments.next() {
            Some(extra) => Err(invalid!("Unknown argument `{}` for {function}", excerpt(extra))),
            None => Ok(reducer),
        }
    }

    /// `nearest` is the column of the `KNN` distance, and `k`.
    fn finish(
        mut self,
        nearest: Option<(usize, usize)>,
        normalized: Option<usize>,
        cursor: Option<CursorOptions>,
    ) -> Plan {
        self.end_stage();
        let mut all_fields = None;
        if self.group_width.is_none() {
            self.output.iter().for_each(|&(_, column)| self.inputs[column].1 = true);
            let dialect = self.dialect;
            all_fields = self.loads_all.then(|| self.input(Input::AllFields { dialect }, true));
        }
        let mut steps = self.steps.into_iter().peekable();
        let (mut computations, mut order, mut keep) = (Vec::new(), Vec::new(), usize::MAX);
        // The nearest neighbors and the greatest score are known only on the coordinator.
        if let Some((column, k)) = nearest {
            (order, keep) = (vec![SortKey { column, descending: false }], k);
        } else if normalized.is_none() {
            while let Some(Step::Compute(step)) = steps.next_if(|it| matches!(it, Step::Compute(_)))
            {
                computations.push(step);
            }
            if let Some(Step::Sort { keys, keep: max }) =
                steps.next_if(|step| matches!(step, Step::Sort { .. }))
            {
                (order, keep) = (keys, max);
            }
            if let Some(Step::Limit { offset, count }) = steps.peek() {
                keep = keep.min(offset.saturating_add(*count));
            }
        }
        order.push(BY_KEY);
        let inputs = self.inputs.into_iter().map(|(input, is_used)| input.filter(|_| is_used));
        Plan {
            inputs: inputs.collect(),
            computations,
            keep,
            order,
            normalized,
            is_nearest: nearest.is_some(),
            is_fused: false,
            steps: steps.collect(),
            output: self.output,
            all_fields,
            cursor,
        }
    }
}

impl Scope for Planner<'_> {
    fn property(&mut self, name: &[u8]) -> Result<usize> {
        // As in Redis, `LOAD *` gives the expressions over JSON only the sortable fields.
        let is_hidden = self.loads_all
            && self.definition.key_type == KeyType::Json
            && !self.columns.contains_key(name)
            && (self.definition.field(name))
                .is_some_and(|field| !self.definition.fields[field].has(Flag::Sortable));
        let column = if is_hidden { None } else { self.column(name, Extent::First)? };
        column.ok_or_else(|| invalid!("Property `{}` not loaded nor in pipeline", excerpt(name)))
    }

    fn parameter(&mut self, name: &[u8]) -> Option<Value> {
        let (name, text) = self.parameters.get_key_value(name)?;
        Some(self.used_parameters.entry(name).or_insert_with(|| Value::text(text)).clone())
    }

    fn matched_terms(&mut self) -> Result<usize> {
        if self.group_width.is_some() {
            return Err(invalid!("matched_terms() cannot follow GROUPBY"));
        }
        Ok(self.input(Input::Terms, true))
    }
}
