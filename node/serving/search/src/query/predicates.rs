//! Parses the clauses on tag, numeric, geo, shape and vector fields.

use quoris_resp::{excerpt, parse_double};

use super::parse::{Parser, checked, empty_not_indexed};
use super::scanner::{Scanner, is_name_byte};
use super::{
    GivenVector, Nearest, Node, Pattern, ShapeClause, TagClause, VectorClause, VectorLimit,
    shape_error,
};
use crate::arguments::parse_integer;
use crate::definition::{FieldKind, Flag};
use crate::error::{Result, invalid};
use crate::shape::{RELATIONS, Relation, Shape, VERTICES_MAX};
use crate::text::{fold_tag, unescape};
use crate::value::check_name;
use crate::vector::VectorSchema;

const TAGS_MAX: usize = 100_000;
/// Each vector clause keeps a distance for each of its matches.
const VECTORS_MAX: usize = 32;

impl Parser<'_> {
    /// Parses what follows a field that starts at `start`: braces, brackets, or a comparison.
    pub(super) fn predicate(
        &mut self,
        start: Scanner<'_>,
        field: Option<usize>,
        has_colon: bool,
    ) -> Result<Node> {
        if !has_colon {
            return self.comparison(start, field);
        }
        if self.scanner.eat("{") {
            return self.tags(self.typed(start, field, "TAG")?);
        }
        self.scanner.expect("[")?;
        if self.syntax.dialect > 1 && self.scanner.accept_keyword("VECTOR_RANGE") {
            let radius = parse_double(self.value()?).filter(|radius| *radius >= 0.0);
            let radius = radius
                .ok_or_else(|| invalid!("Error parsing vector similarity query: invalid radius"))?;
            let vector = self.vector(start, field)?;
            self.scanner.expect("]")?;
            return Ok(Node::VectorRange { vector, radius });
        }
        if let Some((_, relation)) =
            RELATIONS.iter().find(|(name, _)| self.scanner.accept_keyword(name))
        {
            return self.shape(start, field, *relation);
        }
        if field.is_some_and(|field| matches!(self.kind(field), FieldKind::Shape(_))) {
            return Err(start
                .error("Expected WITHIN, CONTAINS, INTERSECTS or DISJOINT for a GEOSHAPE field"));
        }
        let mut values = Vec::new();
        while values.len() <= 4 && !self.scanner.accept("]") {
            values.push(self.bound()?);
            self.scanner.accept(",");
        }
        let node = match &values[..] {
            [value] if self.syntax.dialect > 1 && !value.starts_with(b"(") => {
                self.typed(start, field, "NUMERIC")?.map(|it| Node::numeric(it, value, value))
            }
            [min, max] => {
                self.typed(start, field, "NUMERIC")?.map(|it| Node::numeric(it, min, max))
            }
            [longitude, latitude, radius, unit] => self
                .typed(start, field, "GEO")?
                .map(|it| Node::geo(it, [longitude, latitude, radius, unit])),
            _ => return Err(self.scanner.syntax_error()),
        };
        node.unwrap_or(Ok(Node::Nothing))
    }

    /// Parses what follows the name of a relation.
    fn shape(
        &mut self,
        start: Scanner<'_>,
        field: Option<usize>,
        relation: Relation,
    ) -> Result<Node> {
        if self.syntax.dialect < 2 {
            return Err(invalid!("A query on shapes needs DIALECT 2 or higher"));
        }
        let text = self.parameter()?;
        self.scanner.expect("]")?;
        let Some((field, &FieldKind::Shape(system))) = field.map(|field| (field, self.kind(field)))
        else {
            return Err(start.error("Expected a GEOSHAPE field"));
        };
        let shape = Shape::parse(system, text).map_err(shape_error)?;
        self.vertices += shape.vertex_count();
        if self.vertices > VERTICES_MAX {
            return Err(invalid!(
                "The shapes of a query must not have more than {VERTICES_MAX} vertices"
            ));
        }
        self.query.shapes.push(ShapeClause { field, system, relation, shape, text: text.to_vec() });
        Ok(Node::Shape(self.query.shapes.len() - 1))
    }

    /// Parses a value in brackets. `(` and a sign may precede a parameter.
    fn bound(&mut self) -> Result<Vec<u8>> {
        let mut bound = if self.scanner.accept("(") { b"(".to_vec() } else { Vec::new() };
        self.scanner.skip_space();
        let mut value = match self.scanner.rest() {
            [b'+' | b'-', b'$', ..] => {
                let is_negated = self.scanner.eat("-") || !self.scanner.eat("+");
                match self.parameter()? {
                    [b'-', value @ ..] if is_negated => value.to_vec(),
                    [b'+', value @ ..] | value if is_negated => [b"-", value].concat(),
                    value => value.to_vec(),
                }
            }
            _ => self.value()?.to_vec(),
        };
        bound.append(&mut value);
        Ok(bound)
    }

    fn comparison(&mut self, start: Scanner<'_>, field: Option<usize>) -> Result<Node> {
        let operator =
            ["==", "!=", "<=", ">=", "<", ">"].into_iter().find(|it| self.scanner.eat(it));
        let operator =
            operator.filter(|_| self.syntax.dialect > 1).ok_or_else(|| start.syntax_error())?;
        let field = self.typed(start, field, "NUMERIC")?.ok_or_else(|| start.syntax_error())?;
        let at_value = self.scanner;
        let value = parse_double(&self.bound()?).ok_or_else(|| at_value.syntax_error())?;
        let bound = (value, operator.len() == 1);
        Ok(match operator {
            "==" => Node::between(field, bound, bound),
            "!=" => Node::Not(Box::new(Node::between(field, bound, bound))),
            "<" | "<=" => Node::between(field, (f64::NEG_INFINITY, false), bound),
            _ => Node::between(field, bound, (f64::INFINITY, false)),
        })
    }

    /// Parses the alternatives after `{`.
    fn tags(&mut self, field: Option<usize>) -> Result<Node> {
        let has = |flag| field.is_some_and(|field| self.definition.fields[field].has(flag));
        let (keeps_case, keeps_empty) = (has(Flag::CaseSensitive), has(Flag::IndexEmpty));
        let mut patterns = Vec::new();
        loop {
            for pattern in self.tag(|tag| if keeps_case { tag.to_vec() } else { fold_tag(tag) })? {
                if pattern.is_literal() && pattern.prefix().is_empty() && !keeps_empty {
                    return Err(empty_not_indexed());
                }
                patterns.push(checked(pattern)?);
            }
            self.tags += 1;
            if self.tags > TAGS_MAX {
                return Err(invalid!("A query must not have more than {TAGS_MAX} tags"));
            }
            if !self.scanner.accept("|") {
                break;
            }
        }
        self.scanner.expect("}")?;
        let Some(field) = field else { return Ok(Node::Nothing) };
        self.query.tags.push(TagClause { field, patterns });
        Ok(Node::Tags(self.query.tags.len() - 1))
    }

    /// Parses one alternative, and returns a pattern for each of its spellings. Punctuation that has
    /// no meaning here needs no backslash.
    fn tag(&mut self, normalize: impl Fn(&[u8]) -> Vec<u8>) -> Result<Vec<Pattern>> {
        self.scanner.skip_space();
        if let Some(pattern) = self.scanner.wildcard() {
            return Ok(vec![Pattern::wildcard(&normalize(self.substitute(pattern)?))]);
        }
        let has_head = self.scanner.eat("*");
        let mut spellings = if let Some(text) = self.scanner.quoted() {
            vec![unescape(text)]
        } else if self.scanner.peek() == Some(b'$') {
            // Redis requires escapes in a parameter, but other clients rely on its being literal.
            let value = self.parameter()?;
            vec![value.into(), unescape_punctuation(value).into()]
        } else {
            let text = self.scanner.raw(|byte| !b"{}|*".contains(&byte));
            let trimmed = text.trim_ascii_end();
            let backslashes = trimmed.iter().rev().take_while(|byte| **byte == b'\\').count();
            if trimmed.is_empty() {
                return Err(self.scanner.syntax_error());
            }
            vec![unescape(&text[..text.len().min(trimmed.len() + backslashes % 2)])]
        };
        spellings.dedup();
        let has_tail = self.scanner.eat("*");
        Ok(spellings.iter().map(|tag| Pattern::affix(has_head, normalize(tag), has_tail)).collect())
    }

    /// Parses `[KNN count @field $vector …]` and its attributes.
    pub(super) fn nearest(&mut self) -> Result {
        self.scanner.expect("[")?;
        if !self.scanner.accept_keyword("KNN") {
            return Err(self.scanner.syntax_error());
        }
        let count = self.value()?;
        let count = parse_integer(count)
            .ok_or_else(|| invalid!("Invalid numeric value ({}) for KNN", excerpt(count)))?;
        self.scanner.skip_space();
        let start = self.scanner;
        let field = self.field()?;
        let vector = self.vector(start, field)?;
        (self.query.nearest, self.query.scores_tags) = (Some(Nearest { vector, count }), false);
        while !self.scanner.accept("]") {
            let name = excerpt(self.scanner.raw(is_name_byte)).to_ascii_lowercase();
            let value = self.value()?;
            self.set_vector_attribute(
                vector,
                if name == "as" { "yield_distance_as" } else { &name },
                value,
            )?;
        }
        if self.scanner.accept("=>") {
            self.scanner.expect("{")?;
            while let Some((name, value)) = self.attribute()? {
                self.set_vector_attribute(vector, &name, value)?;
            }
        }
        let clause = &mut self.query.vectors[vector];
        let field = &self.definition.fields[clause.field];
        clause.alias.get_or_insert_with(|| [b"__", &field.name[..], b"_score"].concat());
        Ok(())
    }

    pub(super) fn add_given_vector(&mut self, given: &GivenVector<'_>) -> Result {
        let unknown = || invalid!("Expected a VECTOR field, but got `{}`", excerpt(given.field));
        let (field, schema) =
            self.vector_field(self.definition.field(given.field)).ok_or_else(unknown)?;
        let bytes = self.value_of(given.parameter)?;
        let vector = self.add_vector(field, schema, bytes)?;
        self.query.vectors[vector].alias = Some(Vec::new());
        match given.limit {
            VectorLimit::Count(count) => self.query.nearest = Some(Nearest { vector, count }),
            VectorLimit::Radius(radius) => {
                self.query.add_filter(Node::VectorRange { vector, radius })
            }
        }
        given
            .attributes
            .iter()
            .try_for_each(|(name, value)| self.set_vector_attribute(vector, name, value))
    }

    fn vector_field(&self, field: Option<usize>) -> Option<(usize, VectorSchema)> {
        if let FieldKind::Vector(schema) = self.kind(field?) {
            Some((field?, *schema))
        } else {
            None
        }
    }

    /// Parses the parameter with a query vector, and returns the position of its clause.
    fn vector(&mut self, start: Scanner<'_>, field: Option<usize>) -> Result<usize> {
        let (field, schema) =
            self.vector_field(field).ok_or_else(|| start.error("Expected a VECTOR field"))?;
        let vector = self.parameter()?;
        self.add_vector(field, schema, vector)
    }

    fn add_vector(&mut self, field: usize, schema: VectorSchema, vector: &[u8]) -> Result<usize> {
        if vector.len() != schema.vector_bytes() {
            return Err(invalid!(
                "Error parsing vector similarity query: query vector blob size ({}) does not match index's expected size ({}).",
                vector.len(),
                schema.vector_bytes()
            ));
        }
        if self.query.vectors.len() == VECTORS_MAX {
            return Err(invalid!("A query must not have more than {VECTORS_MAX} vector clauses"));
        }
        self.query.vectors.push(VectorClause {
            field,
            vector: vector.to_vec(),
            alias: None,
            ef_runtime: None,
        });
        Ok(self.query.vectors.len() - 1)
    }

    /// Attributes that only trade accuracy for speed are checked, and need not have an effect.
    pub(super) fn set_vector_attribute(
        &mut self,
        vector: usize,
        name: &str,
        value: &[u8],
    ) -> Result {
        let is_nearest = self.query.nearest.is_some_and(|nearest| nearest.vector == vector);
        let kind = self.kind(self.query.vectors[vector].field);
        let has_graph = matches!(kind, FieldKind::Vector(schema) if schema.graph.is_some());
        let positive = parse_integer(value).filter(|value| *value > 0);
        let is_valid = match name {
            "yield_distance_as" => {
                check_name(value)?;
                let alias = unescape(value).into_owned();
                if self.definition.field(&alias).is_some() {
                    return Err(invalid!(
                        "Property `{}` already exists in schema",
                        excerpt(&alias)
                    ));
                }
                if self.query.vectors.iter().any(|it| it.alias.as_ref() == Some(&alias)) {
                    return Err(invalid!(
                        "Property `{}` specified more than once",
                        excerpt(&alias)
                    ));
                }
                self.query.vectors[vector].alias.replace(alias).is_none()
            }
            "ef_runtime" | "search_window_size" if is_nearest && has_graph => {
                self.query.vectors[vector].ef_runtime = positive;
                positive.is_some()
            }
            "batch_size" | "search_buffer_capacity" if is_nearest => positive.is_some(),
            "use_search_history" if is_nearest => {
                [&b"ON"[..], b"OFF", b"AUTO"].iter().any(|it| it.eq_ignore_ascii_case(value))
            }
            "hybrid_policy" if is_nearest => {
                [&b"BATCHES"[..], b"ADHOC_BF"].iter().any(|it| it.eq_ignore_ascii_case(value))
            }
            "shard_k_ratio" if is_nearest => {
                parse_double(value).is_some_and(|it| it > 0.0 && it <= 1.0)
            }
            "epsilon" if !is_nearest => parse_double(value).is_some_and(|it| it > 0.0),
            _ => {
                return Err(invalid!(
                    "Error parsing vector similarity parameters: Invalid option `{name}`"
                ));
            }
        };
        if !is_valid {
            return Err(invalid!(
                "Error parsing vector similarity parameters: Invalid value was given for `{name}`"
            ));
        }
        Ok(())
    }
}

/// Removes the backslashes that an escaping function adds. The one in `DOMAIN\user` stays.
fn unescape_punctuation(mut text: &[u8]) -> Vec<u8> {
    let mut unescaped = Vec::with_capacity(text.len());
    loop {
        let (byte, rest) = match text {
            [b'\\', byte, rest @ ..]
                if byte.is_ascii_punctuation() || byte.is_ascii_whitespace() =>
            {
                (byte, rest)
            }
            [byte, rest @ ..] => (byte, rest),
            [] => return unescaped,
        };
        unescaped.push(*byte);
        text = rest;
    }
}
