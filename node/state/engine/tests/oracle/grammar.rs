//! Generates random requests from a human-readable grammar.
//!
//! ```text
//! # Alternatives go on the rule's line or on indented lines. A line may start with a weight.
//! key = a | b | "\xff\x00"
//! command =
//!   5* SET <key> <value> [ NX | XX ] [ GET ]
//!   DEL <key> ...
//! ```
//!
//! `<rule>` expands to one of its alternatives and may be part of an argument. `[ … ]` is optional,
//! `( … )` groups, and `...` repeats the preceding item one to three times. These operators must be
//! surrounded by spaces, so `(1` and `[a` are literals. Quotes and escapes follow `redis-cli`.
//! Commands listed in the rule named `unspoilt` are exempt from the random mutations that make
//! requests invalid.

use std::collections::BTreeMap;

use quoris_engine::Rng;

/// The arguments of one request.
pub type Request = Vec<Vec<u8>>;

/// Replacement arguments for mutations. None of them can act as a short TTL.
const MUTATION_ARGS: [&[u8]; 16] = [
    b"",
    b"x",
    b"0",
    b"-1",
    b"1.5",
    b"nan",
    b"inf",
    b"9223372036854775807",
    b"9223372036854775808",
    b"-9223372036854775808",
    b"\xff\x01",
    b"LIMIT",
    b"COUNT",
    b"WITHSCORES",
    b"NX",
    b"GET",
];

/// A part of an argument.
#[derive(Debug)]
enum Segment {
    Text(Vec<u8>),
    Rule(String),
}

/// An argument, or an operator of the grammar notation.
#[derive(Debug)]
enum Token {
    Word(Vec<Segment>),
    Operator(String),
}

/// A node of a rule's syntax tree.
#[derive(Debug)]
enum Node {
    Word(Vec<Segment>),
    Rule(String),
    Sequence(Vec<Node>),
    /// Alternatives with their weights.
    Choice(Vec<(usize, Node)>),
    Optional(Box<Node>),
    Repeated(Box<Node>),
}

/// Rules by name.
#[derive(Debug)]
pub struct Grammar(BTreeMap<String, Node>);

impl Grammar {
    /// Parses the rules of all `texts`. Panics on a syntax error.
    pub fn parse(texts: &[&str]) -> Grammar {
        let mut rules: BTreeMap<String, Vec<(usize, Node)>> = BTreeMap::new();
        let mut name = String::new();
        for line in texts.iter().flat_map(|text| text.lines()) {
            if line.trim().is_empty() || line.starts_with('#') {
                continue;
            }
            let alternatives = if line.starts_with(' ') {
                line
            } else {
                let (rule, rest) =
                    line.split_once('=').expect("a rule should have the form `name = ...`");
                name = rule.trim().into();
                rest
            };
            if alternatives.trim().is_empty() {
                continue;
            }
            let (weight, node) = Parser::parse_line(alternatives);
            rules.entry(name.clone()).or_default().push((weight, node));
        }
        Grammar(rules.into_iter().map(|(name, all)| (name, Node::Choice(all))).collect())
    }

    /// Generates a request from a rule, and occasionally mutates it.
    pub fn request(&self, rule: &str, rng: &mut Rng) -> Request {
        let mut args = Vec::new();
        self.expand(&self.0[rule], rng, &mut args);
        if rng.below(25) == 0 && !self.is_exempt_from_mutation(&args[0]) {
            mutate(&mut args, rng);
        }
        if rng.below(12) == 0 {
            args[0].make_ascii_lowercase();
        }
        args
    }

    /// Returns whether the command is listed in the rule `unspoilt`.
    fn is_exempt_from_mutation(&self, name: &[u8]) -> bool {
        let Some(Node::Choice(choices)) = self.0.get("unspoilt") else { return false };
        choices.iter().any(|(_, choice)| contains_literal(choice, name))
    }

    fn expand(&self, node: &Node, rng: &mut Rng, out: &mut Request) {
        match node {
            Node::Word(segments) => out.push(self.expand_arg(segments, rng)),
            Node::Rule(name) => {
                let rule = self.0.get(name).unwrap_or_else(|| panic!("no rule <{name}>"));
                self.expand(rule, rng, out);
            }
            Node::Sequence(nodes) => nodes.iter().for_each(|node| self.expand(node, rng, out)),
            Node::Choice(choices) => self.expand(choose(choices, rng), rng, out),
            Node::Optional(node) => {
                if rng.below(2) == 0 {
                    self.expand(node, rng, out);
                }
            }
            Node::Repeated(node) => {
                for _ in 0..=rng.below(3) {
                    self.expand(node, rng, out);
                }
            }
        }
    }

    fn expand_arg(&self, segments: &[Segment], rng: &mut Rng) -> Vec<u8> {
        let mut arg = Vec::new();
        for segment in segments {
            match segment {
                Segment::Text(text) => arg.extend_from_slice(text),
                Segment::Rule(name) => {
                    let mut args = Vec::new();
                    self.expand(&Node::Rule(name.clone()), rng, &mut args);
                    arg.extend(args.concat());
                }
            }
        }
        arg
    }
}

/// Returns whether `name` is one of the literals in `node`.
fn contains_literal(node: &Node, name: &[u8]) -> bool {
    match node {
        Node::Word(segments) => {
            matches!(&segments[..], [Segment::Text(text)] if text.eq_ignore_ascii_case(name))
        }
        Node::Sequence(nodes) => nodes.iter().any(|node| contains_literal(node, name)),
        Node::Choice(choices) => choices.iter().any(|(_, node)| contains_literal(node, name)),
        _ => false,
    }
}

fn choose<'n>(choices: &'n [(usize, Node)], rng: &mut Rng) -> &'n Node {
    let mut remaining = rng.below(choices.iter().map(|(weight, _)| weight).sum());
    for (weight, node) in choices {
        match remaining.checked_sub(*weight) {
            Some(rest) => remaining = rest,
            None => return node,
        }
    }
    unreachable!("the random value is below the total weight");
}

/// Drops, duplicates, replaces or appends an argument. Requests with `BLOCK` are left unchanged.
fn mutate(args: &mut Request, rng: &mut Rng) {
    let index = rng.below(args.len());
    if args.iter().any(|arg| arg.eq_ignore_ascii_case(b"block")) {
        return;
    }
    let replacement = MUTATION_ARGS[rng.below(MUTATION_ARGS.len())].to_vec();
    match rng.below(4) {
        0 if index > 0 => drop(args.remove(index)),
        1 if index > 0 => args.insert(index, args[index].clone()),
        2 if index > 0 => args[index] = replacement,
        _ => args.push(replacement),
    }
}

struct Parser {
    /// In reverse order, so that the next token is last.
    tokens: Vec<Token>,
}

impl Parser {
    /// Parses one line of alternatives into its weight and its syntax tree.
    fn parse_line(text: &str) -> (usize, Node) {
        let mut tokens = tokenize(text);
        tokens.reverse();
        let mut parser = Parser { tokens };
        let weight = parser.parse_weight();
        let node = parser.parse_choice();
        assert!(parser.tokens.is_empty(), "unbalanced brackets: {text}");
        (weight, node)
    }

    fn parse_weight(&mut self) -> usize {
        let Some(Token::Word(segments)) = self.tokens.last() else { return 1 };
        let [Segment::Text(text)] = &segments[..] else { return 1 };
        let text = String::from_utf8_lossy(text);
        let Some(Ok(weight)) = text.strip_suffix('*').map(str::parse) else { return 1 };
        self.tokens.pop();
        weight
    }

    fn parse_choice(&mut self) -> Node {
        let mut choices = vec![(1, self.parse_sequence())];
        while self.consume("|") {
            choices.push((1, self.parse_sequence()));
        }
        Node::Choice(choices)
    }

    fn parse_sequence(&mut self) -> Node {
        let mut nodes = Vec::new();
        loop {
            match self.tokens.pop() {
                Some(Token::Word(mut segments)) => match (segments.pop(), segments.is_empty()) {
                    (Some(Segment::Rule(name)), true) => nodes.push(Node::Rule(name)),
                    (Some(last), _) => {
                        segments.push(last);
                        nodes.push(Node::Word(segments));
                    }
                    (None, _) => nodes.push(Node::Word(segments)),
                },
                Some(Token::Operator(operator)) if operator == "(" || operator == "[" => {
                    let inner = self.parse_choice();
                    assert!(
                        self.consume(if operator == "(" { ")" } else { "]" }),
                        "unclosed {operator}"
                    );
                    let optional = operator == "[";
                    nodes.push(if optional { Node::Optional(inner.into()) } else { inner });
                }
                Some(Token::Operator(operator)) if operator == "..." => {
                    let node = nodes.pop().expect("`...` should follow an item");
                    nodes.push(Node::Repeated(node.into()));
                }
                Some(other) => {
                    self.tokens.push(other);
                    return Node::Sequence(nodes);
                }
                None => return Node::Sequence(nodes),
            }
        }
    }

    fn consume(&mut self, expected: &str) -> bool {
        let found =
            matches!(self.tokens.last(), Some(Token::Operator(operator)) if operator == expected);
        if found {
            self.tokens.pop();
        }
        found
    }
}

fn tokenize(line: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    let mut rest = line.trim();
    while !rest.is_empty() {
        let end = word_end(rest);
        let (arg, tail) = rest.split_at(end);
        rest = tail.trim_start();
        tokens.push(if ["(", ")", "[", "]", "|", "..."].contains(&arg) {
            Token::Operator(arg.into())
        } else {
            Token::Word(parse_segments(arg))
        });
    }
    tokens
}

/// Returns the offset of the first space outside quotes.
fn word_end(text: &str) -> usize {
    let (mut quoted, mut escaped) = (false, false);
    for (index, char) in text.char_indices() {
        match char {
            _ if escaped => escaped = false,
            '\\' if quoted => escaped = true,
            '"' => quoted = !quoted,
            ' ' if !quoted => return index,
            _ => {}
        }
    }
    text.len()
}

fn parse_segments(arg: &str) -> Vec<Segment> {
    let (mut spans, mut bytes) = (Vec::new(), Vec::new());
    quoris_resp::split_words(arg.as_bytes(), &mut spans, &mut bytes)
        .expect("the argument should have balanced quotes");
    let mut segments = Vec::new();
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        let open = rest.iter().position(|&byte| byte == b'<');
        let text = &rest[..open.unwrap_or(rest.len())];
        if !text.is_empty() {
            segments.push(Segment::Text(text.to_vec()));
        }
        rest = &rest[text.len()..];
        if let Some(close) = rest.iter().position(|&byte| byte == b'>') {
            let name =
                String::from_utf8(rest[1..close].to_vec()).expect("a rule name should be UTF-8");
            segments.push(Segment::Rule(name));
            rest = &rest[close + 1..];
        }
    }
    segments
}
