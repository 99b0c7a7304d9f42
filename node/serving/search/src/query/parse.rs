//! Parses the operators of a query.
//!
//! From dialect 2 on, intersection binds more tightly than `|`, and `-`, `~` and `@field:` apply to
//! one term. In dialect 1, `|` binds more tightly, except that a run of plain words is one operand.
//!
//! Source: <https://redis.io/docs/latest/develop/ai/search-and-query/advanced-concepts/dialects/>.

use std::collections::BTreeSet;
use std::sync::Arc;

use quoris_resp::{excerpt, parse_double, parse_i64};

use super::scanner::{Scanner, is_name_byte};
use super::{EXPANDED_BYTES_MAX, Group, Matcher, Node, Pattern, Proximity, Query, Syntax};
use crate::definition::{Definition, FieldKind, Flag};
use crate::error::{Error, Result, invalid};
use crate::shape::VERTEX_BYTES;

const BYTES_MAX: usize = 4 << 20;
/// The total length of the substituted parameters, each of which can be used many times.
const SUBSTITUTED_BYTES_MAX: usize = 16 << 20;
const DEPTH_MAX: usize = 64;
const CLAUSES_MAX: usize = 10_000;
/// The memory of a clause or a tag without its text, and of one byte of that text.
const CLAUSE_BYTES: usize = 256;
const BYTES_PER_TEXT_BYTE: usize = 2;

/// `None` for a clause of stop words.
pub(super) type Clause = Option<Node>;

pub(super) struct Parser<'a> {
    pub definition: &'a Definition,
    pub syntax: &'a Syntax<'a>,
    pub scanner: Scanner<'a>,
    pub query: Query,
    /// The fields that text terms search at this point.
    pub fields: Arc<[usize]>,
    pub is_in_modifier: bool,
    pub depth: usize,
    pub clauses: usize,
    pub tags: usize,
    pub vertices: usize,
    substituted_bytes: usize,
}

pub(crate) fn parse(definition: &Definition, text: &[u8], syntax: &Syntax<'_>) -> Result<Query> {
    if text.len() > BYTES_MAX {
        return Err(invalid!("A query must not exceed {BYTES_MAX} bytes"));
    }
    let listed: Option<BTreeSet<&[u8]>> =
        syntax.fields.map(|names| names.iter().copied().collect());
    let is_listed = |field: &usize| {
        listed.as_ref().is_none_or(|names| names.contains(&definition.fields[*field].name[..]))
    };
    let mut parser = Parser {
        definition,
        syntax,
        scanner: Scanner::new(text, syntax.dialect),
        query: Query {
            root: Node::Nothing,
            terms: Vec::new(),
            tags: Vec::new(),
            vectors: Vec::new(),
            shapes: Vec::new(),
            nearest: None,
            scores_tags: !syntax.ignores_tag_scores,
            groups: 0,
            memory_bytes: 0,
        },
        fields: definition.text_fields().map(|(field, _)| field).filter(is_listed).collect(),
        is_in_modifier: false,
        depth: 0,
        clauses: 0,
        tags: 0,
        vertices: 0,
        substituted_bytes: 0,
    };
    let has = |part: &[u8]| memchr::memmem::find(text, part).is_some();
    match parser.whole() {
        Ok(()) => {
            let field_lists =
                parser.query.terms.iter().filter(|term| Arc::strong_count(&term.fields) == 1);
            let memory_bytes = field_lists.map(|term| size_of_val(&*term.fields)).sum::<usize>()
                + BYTES_PER_TEXT_BYTE * (text.len() + parser.substituted_bytes)
                + VERTEX_BYTES * parser.vertices
                + CLAUSE_BYTES * (parser.clauses + parser.tags);
            Ok(Query { memory_bytes, ..parser.query })
        }
        Err(error) if syntax.dialect == 1 && (has(b"KNN ") || has(b"VECTOR_RANGE ")) => {
            Err(invalid!("{error}; a vector query needs DIALECT 2"))
        }
        Err(error) => Err(error),
    }
}

impl<'a> Parser<'a> {
    fn whole(&mut self) -> Result {
        if self.scanner.skip_separators().is_some() {
            self.query.root = self.expression()?.unwrap_or(Node::Nothing);
            if self.syntax.dialect > 1 && self.scanner.accept("=>") {
                self.nearest()?;
            }
        }
        match self.scanner.skip_separators() {
            None => {
                self.syntax.vector.as_ref().map_or(Ok(()), |vector| self.add_given_vector(vector))
            }
            Some(_) => Err(self.scanner.syntax_error()),
        }
    }

    fn expression(&mut self) -> Result<Clause> {
        if self.syntax.dialect == 1 {
            self.intersection(|parser| parser.union(Self::unary))
        } else {
            self.union(|parser| parser.intersection(Self::unary))
        }
    }

    fn union(&mut self, operand: fn(&mut Self) -> Result<Clause>) -> Result<Clause> {
        let mut children = Vec::from_iter(operand(self)?);
        while self.scanner.skip_separators() == Some(b'|') && self.scanner.eat("|") {
            children.extend(operand(self)?);
        }
        Ok(any_of(children))
    }

    fn intersection(&mut self, operand: fn(&mut Self) -> Result<Clause>) -> Result<Clause> {
        let mut children = Vec::from_iter(operand(self)?);
        while !matches!(self.scanner.skip_separators(), None | Some(b'|' | b')' | b'=')) {
            children.extend(operand(self)?);
        }
        Ok(self.group(children, self.syntax.proximity))
    }

    pub(super) fn group(&mut self, mut children: Vec<Node>, proximity: Proximity) -> Clause {
        if children.len() <= 1 {
            return children.pop();
        }
        self.query.groups += 1;
        Some(Node::And(Group { number: self.query.groups - 1, children, proximity }))
    }

    pub(super) fn count_clause(&mut self) -> Result {
        self.clauses += 1;
        if self.clauses > CLAUSES_MAX {
            return Err(invalid!("A query must not have more than {CLAUSES_MAX} clauses"));
        }
        Ok(())
    }

    /// Parses an operand with its prefix operators and its attributes.
    fn unary(&mut self) -> Result<Clause> {
        self.count_clause()?;
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(self.scanner.error("The query is nested too deeply"));
        }
        let (next, first_term) = (self.scanner.skip_separators(), self.query.terms.len());
        let mut clause = if self.scanner.eat("-") {
            self.unary()?.map(|child| Node::Not(Box::new(child)))
        } else if self.scanner.eat("~") {
            self.unary()?.map(|child| Node::Optional(Box::new(child)))
        } else if self.scanner.eat("(") {
            let clause = self.expression()?;
            self.scanner.expect(")")?;
            clause
        } else if next == Some(b'@') {
            self.field_clause()?
        } else if let Some(missing) = self.missing()? {
            Some(missing)
        } else {
            self.text()?
        };
        let mut ahead = self.scanner;
        if ahead.accept("=>") && ahead.accept("{") {
            self.scanner = ahead;
            clause = self.apply_attributes(clause, first_term)?;
        }
        self.depth -= 1;
        Ok(clause)
    }

    /// Parses a clause that starts with `@`.
    fn field_clause(&mut self) -> Result<Clause> {
        let start = self.scanner;
        let mut fields = vec![self.field()?];
        while self.scanner.eat("|") {
            self.count_clause()?;
            self.scanner.eat("@");
            fields.push(self.field_name()?);
        }
        let has_colon = self.scanner.accept(":");
        self.scanner.skip_space();
        if !has_colon || matches!(self.scanner.peek(), Some(b'{' | b'[')) {
            if fields.len() > 1 || (self.is_in_modifier && self.syntax.dialect > 1) {
                return Err(start.syntax_error());
            }
            return self.predicate(start, fields[0], has_colon).map(Some);
        }
        for field in &fields {
            self.typed(start, *field, "TEXT")?;
        }
        let inner = self.fields.iter().copied().filter(|it| fields.contains(&Some(*it))).collect();
        let outer = std::mem::replace(&mut self.fields, inner);
        let was_in_modifier = std::mem::replace(&mut self.is_in_modifier, true);
        let clause = self.unary();
        (self.fields, self.is_in_modifier) = (outer, was_in_modifier);
        clause
    }

    /// Parses `@name`.
    pub(super) fn field(&mut self) -> Result<Option<usize>> {
        self.scanner.expect("@")?;
        self.field_name()
    }

    /// In dialect 1, an unknown field is `None`, and matches nothing.
    fn field_name(&mut self) -> Result<Option<usize>> {
        let start = self.scanner;
        match self.definition.field(&self.scanner.name()?) {
            None if self.syntax.dialect > 1 => Err(start.error("Unknown field")),
            field => Ok(field),
        }
    }

    /// Checks the type of a field. In dialect 1, a field of another type is `None`.
    pub(super) fn typed(
        &self,
        start: Scanner<'_>,
        field: Option<usize>,
        kind: &str,
    ) -> Result<Option<usize>> {
        match field.filter(|field| self.definition.fields[*field].kind.name() == kind) {
            None if self.syntax.dialect > 1 => {
                Err(start.error(&format!("Expected a {kind} field")))
            }
            field => Ok(field),
        }
    }

    /// Parses `ismissing(@field)`, if it follows.
    fn missing(&mut self) -> Result<Clause> {
        let mut ahead = self.scanner;
        if self.syntax.dialect == 1 || !ahead.accept_keyword("ismissing") || !ahead.accept("(") {
            return Ok(None);
        }
        self.scanner = ahead;
        let field = self.field()?.ok_or_else(|| ahead.syntax_error())?;
        self.scanner.expect(")")?;
        let declared = &self.definition.fields[field];
        if !declared.has(Flag::IndexMissing) {
            let name = excerpt(&declared.name);
            return Err(invalid!(
                "'ismissing' requires field '{name}' to be defined with 'INDEXMISSING'"
            ));
        }
        Ok(Some(Node::Missing { field }))
    }

    /// Parses `$name`, and returns its value.
    pub(super) fn parameter(&mut self) -> Result<&'a [u8]> {
        if self.syntax.dialect == 1 || !self.scanner.accept("$") {
            return Err(self.scanner.syntax_error());
        }
        let name = self.scanner.name()?;
        self.value_of(&name)
    }

    /// Returns the value of a parameter if `text` is `$name`, and otherwise `text`.
    pub(super) fn substitute(&mut self, text: &'a [u8]) -> Result<&'a [u8]> {
        match text {
            [b'$', name @ ..] if self.syntax.dialect > 1 => self.value_of(name),
            _ => Ok(text),
        }
    }

    pub(super) fn value_of(&mut self, name: &[u8]) -> Result<&'a [u8]> {
        let value = self.syntax.parameters.get(name);
        let value = value.ok_or_else(|| invalid!("No such parameter `{}`", excerpt(name)))?;
        self.count_substitution(value).map(|()| *value)
    }

    /// Counts a parameter or a synonym.
    pub(super) fn count_substitution(&mut self, text: &[u8]) -> Result {
        self.substituted_bytes += text.len();
        if self.substituted_bytes > SUBSTITUTED_BYTES_MAX {
            return Err(invalid!(
                "The parameters of a query must not exceed {SUBSTITUTED_BYTES_MAX} bytes"
            ));
        }
        Ok(())
    }

    /// Parses the next `$name: value` of a list of attributes. Returns `None` after the closing brace.
    pub(super) fn attribute(&mut self) -> Result<Option<(String, &'a [u8])>> {
        if self.scanner.accept("}") {
            return Ok(None);
        }
        self.scanner.expect("$")?;
        let name = excerpt(&self.scanner.name()?).to_ascii_lowercase();
        self.scanner.expect(":")?;
        let value = self.value()?;
        if !self.scanner.accept(";") && self.scanner.peek() != Some(b'}') {
            return Err(self.scanner.syntax_error());
        }
        Ok(Some((name, value)))
    }

    /// Parses a number, a name or a parameter inside brackets or braces.
    pub(super) fn value(&mut self) -> Result<&'a [u8]> {
        self.scanner.skip_space();
        if let Some(text) = self.scanner.quoted() {
            return Ok(text);
        }
        match self.scanner.raw(|byte| is_name_byte(byte) || b"$+-.".contains(&byte)) {
            [] => Err(self.scanner.syntax_error()),
            text => self.substitute(text),
        }
    }

    /// The text terms of the clause are those from `first_term` on.
    fn apply_attributes(&mut self, mut clause: Clause, first_term: usize) -> Result<Clause> {
        let (mut weight, mut phonetic) = (None, None);
        while let Some((name, value)) = self.attribute()? {
            let bad_value = || invalid!("Invalid value ({}) for `{name}`", excerpt(value));
            let mut ignored = Proximity::default();
            let proximity = if let Some(Node::And(group)) = &mut clause {
                &mut group.proximity
            } else {
                &mut ignored
            };
            let boolean = || crate::arguments::lookup(BOOLEANS, value).ok_or_else(bad_value);
            match name.as_str() {
                "weight" => {
                    let value = parse_double(value).filter(|it| *it >= 0.0 && it.is_finite());
                    weight = Some(value.ok_or_else(bad_value)?);
                }
                "slop" => {
                    let slop = parse_i64(value).filter(|slop| *slop >= -1).ok_or_else(bad_value)?;
                    proximity.slop = slop.try_into().ok();
                }
                "inorder" => proximity.is_in_order = boolean()?,
                "phonetic" => phonetic = Some(boolean()?),
                _ => match clause {
                    Some(Node::VectorRange { vector, .. }) => {
                        self.set_vector_attribute(vector, &name, value)?
                    }
                    _ => return Err(invalid!("Invalid attribute {name}")),
                },
            }
        }
        if let Some(is_wanted) = phonetic {
            let terms = &mut self.query.terms[first_term..];
            let mut words =
                terms.iter().filter(|term| matches!(term.matcher, Matcher::Stemmed(_))).peekable();
            if is_wanted && words.peek().is_some() && words.all(|term| term.is_phonetic.is_none()) {
                return Err(invalid!("field does not support phonetics"));
            }
            for is_phonetic in terms.iter_mut().filter_map(|term| term.is_phonetic.as_mut()) {
                *is_phonetic &= is_wanted;
            }
        }
        Ok(match weight {
            Some(weight) => clause.map(|child| Node::Weighted(weight, Box::new(child))),
            None => clause,
        })
    }

    pub(super) fn kind(&self, field: usize) -> &'a FieldKind {
        &self.definition.fields[field].kind
    }
}

const BOOLEANS: &[(&str, bool)] = &[("true", true), ("1", true), ("false", false), ("0", false)];

pub(super) fn any_of(mut children: Vec<Node>) -> Clause {
    if children.len() > 1 { Some(Node::Or(children)) } else { children.pop() }
}

pub(super) fn checked(pattern: Pattern) -> Result<Pattern> {
    if pattern.complexity() > EXPANDED_BYTES_MAX {
        return Err(invalid!("A pattern must not exceed {EXPANDED_BYTES_MAX} bytes"));
    }
    Ok(pattern)
}

pub(super) fn empty_not_indexed() -> Error {
    invalid!("Use `INDEXEMPTY` in field creation in order to index and query for empty strings")
}
