//! Shows how a query was parsed, in the notation of Redis's `FT.EXPLAIN`.

use std::fmt::Write as _;

use quoris_resp::format_double;

use super::{Group, Matcher, Node, Pattern, Proximity, Query, ShapeClause, TagClause, Term};
use crate::arguments::name_of;
use crate::definition::Definition;
use crate::shape::RELATIONS;
use crate::text::Language;

struct Explainer<'a> {
    definition: &'a Definition,
    query: &'a Query,
    language: Language,
    depth: usize,
    out: String,
}

impl Query {
    /// Returns one line for each clause.
    pub fn explain(&self, definition: &Definition, language: Language) -> String {
        let mut explainer =
            Explainer { definition, query: self, language, depth: 0, out: String::new() };
        match self.nearest {
            Some(nearest) => {
                let field = explainer.name(self.vectors[nearest.vector].field);
                let end = format!("}} => {{K={} nearest vectors in @{field}}}", nearest.count);
                explainer.block("VECTOR {", &end, |it| it.node(&self.root));
            }
            None => explainer.node(&self.root),
        }
        explainer.out
    }
}

impl Explainer<'_> {
    fn name(&self, field: usize) -> String {
        String::from_utf8_lossy(&self.definition.fields[field].name).into_owned()
    }

    fn line(&mut self, text: &str) {
        writeln!(self.out, "{:1$}{text}", "", 2 * self.depth).expect("a string has room");
    }

    fn block(&mut self, start: &str, end: &str, content: impl FnOnce(&mut Self)) {
        self.line(start);
        self.depth += 1;
        content(self);
        self.depth -= 1;
        self.line(end);
    }

    fn nodes(&mut self, start: &str, end: &str, nodes: &[Node]) {
        self.block(start, end, |it| nodes.iter().for_each(|node| it.node(node)));
    }

    fn node(&mut self, node: &Node) {
        let (query, only) = (self.query, std::slice::from_ref);
        match node {
            Node::All => self.line("<WILDCARD>"),
            Node::Nothing => self.line("<empty>"),
            Node::Term(term) => self.term(&query.terms[*term]),
            Node::Tags(clause) => {
                let TagClause { field, patterns } = &query.tags[*clause];
                let start = format!("TAG:@{} {{", self.name(*field));
                self.block(&start, "}", |it| {
                    patterns.iter().for_each(|tag| it.line(&pattern(tag)))
                });
            }
            Node::Numeric { field, min, max } => {
                self.line(&format!(
                    "NUMERIC {{{} <= @{} <= {}}}",
                    number(*min),
                    self.name(*field),
                    number(*max)
                ));
            }
            Node::Geo { field, center, radius_m } => {
                let [longitude, latitude, radius] =
                    [center.longitude, center.latitude, *radius_m].map(number);
                self.line(&format!(
                    "GEO {}:{{{longitude},{latitude} --> {radius} m}}",
                    self.name(*field)
                ));
            }
            Node::Shape(clause) => {
                let ShapeClause { relation, text, .. } = &query.shapes[*clause];
                let words: Vec<_> =
                    text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect();
                let text = String::from_utf8_lossy(&words.join(&b' ')).into_owned();
                self.line(&format!("GEOSHAPE{{{} {text}}}", name_of(RELATIONS, *relation)));
            }
            Node::VectorRange { vector, radius } => {
                let field = self.name(query.vectors[*vector].field);
                self.line(&format!(
                    "VECTOR {{vectors within {} in @{field}}}",
                    format_double(*radius)
                ));
            }
            Node::Missing { field } => self.line(&format!("ISMISSING{{{}}}", self.name(*field))),
            Node::And(Group { children, proximity: Proximity::PHRASE, .. }) => {
                self.nodes("EXACT {", "}", children)
            }
            Node::And(Group {
                children,
                proximity: Proximity { slop: None, is_in_order: false },
                ..
            }) => {
                self.nodes("INTERSECT {", "}", children);
            }
            Node::And(Group { children, proximity: Proximity { slop, is_in_order }, .. }) => {
                let slop = slop.map_or(-1, |slop| slop as i64);
                self.nodes(
                    "INTERSECT {",
                    &format!("}} => {{ $slop: {slop}; $inorder: {is_in_order}; }}"),
                    children,
                );
            }
            Node::Or(children) => self.nodes("UNION {", "}", children),
            Node::Not(child) => self.nodes("NOT{", "}", only(child)),
            Node::Optional(child) => self.nodes("OPTIONAL{", "}", only(child)),
            Node::Weighted(weight, child) => {
                self.node(child);
                self.out.pop();
                writeln!(self.out, " => {{ $weight: {}; }}", format_double(*weight))
                    .expect("a string has room");
            }
        }
    }

    fn term(&mut self, term @ Term { matcher, fields, .. }: &Term) {
        /// More fields are only counted, which keeps the text in proportion to the query.
        const NAMES_BYTES_MAX: usize = 256;
        let names_bytes = fields.iter().map(|field| 1 + self.definition.fields[*field].name.len());
        let scope = match fields.len() {
            len if len == self.definition.text_fields().count() => String::new(),
            0 => "@NULL:".to_owned(),
            len if names_bytes.sum::<usize>() > NAMES_BYTES_MAX => format!("@<{len} fields>:"),
            _ => format!(
                "@{}:",
                fields.iter().map(|field| self.name(*field)).collect::<Vec<_>>().join("|")
            ),
        };
        match matcher {
            Matcher::Exact(word) => self.line(&format!("{scope}{word}")),
            Matcher::Stemmed(word) => {
                let stem = self.language.stem(word);
                self.block(&format!("{scope}UNION {{"), "}", |it| {
                    it.line(&format!("{scope}{word}"));
                    if let Some(code) = term.sound() {
                        it.line(&format!("{scope}<{code}(expanded)"));
                    }
                    it.line(&format!("{scope}+{stem}(expanded)"));
                    if stem != *word {
                        it.line(&format!("{scope}{stem}(expanded)"));
                    }
                });
            }
            Matcher::Pattern(it) => self.line(&format!("{scope}{}", pattern(it))),
            Matcher::Fuzzy(word, _) => self.line(&format!("{scope}FUZZY{{{word}}}")),
        }
    }
}

fn pattern(pattern: &Pattern) -> String {
    let text = String::from_utf8_lossy(&pattern.to_text()).into_owned();
    match (text.starts_with('*'), text.ends_with('*')) {
        _ if pattern.is_literal() => text,
        _ if text.trim_matches('*').contains(['*', '?']) => format!("WILDCARD{{{text}}}"),
        (true, true) => format!("INFIX{{{text}}}"),
        (true, false) => format!("SUFFIX{{{text}}}"),
        (false, _) => format!("PREFIX{{{text}}}"),
    }
}

/// With six decimals, unless that would round it.
fn number(value: f64) -> String {
    Some(format!("{value:.6}"))
        .filter(|text| text.parse() == Ok(value))
        .unwrap_or_else(|| format_double(value))
}
