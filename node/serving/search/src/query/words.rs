//! Parses the text terms of a query: words, phrases, patterns and fuzzy words.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::parse::{Clause, Parser, any_of, checked, empty_not_indexed};
use super::{EXPANDED_BYTES_MAX, Matcher, Node, Pattern, Proximity, Term};
use crate::definition::Flag;
use crate::error::{Result, invalid};
use crate::text::{fold, fold_word, is_unspaced, pieces, words};

const FUZZY_DISTANCE_MAX: usize = 3;
/// A synonym adds less to a score than the word itself would.
const SYNONYM_WEIGHT: f64 = 0.5;

/// Whether more letters may precede a word, and follow it.
#[derive(Clone, Copy, Default)]
struct Affixes {
    has_head: bool,
    has_tail: bool,
}

impl Affixes {
    /// The affixes of one of `count` consecutive parts.
    fn of_part(self, position: usize, count: usize) -> Self {
        Affixes {
            has_head: self.has_head && position == 0,
            has_tail: self.has_tail && position + 1 == count,
        }
    }
}

impl Parser<'_> {
    /// Parses a phrase, a term or `*`.
    pub(super) fn text(&mut self) -> Result<Clause> {
        match self.scanner.quoted() {
            Some([]) => return self.piece("", Affixes::default(), true),
            Some(phrase) => return self.phrase(phrase),
            None => {}
        }
        if let Some(pattern) = self.scanner.wildcard() {
            let pattern = self.substitute(pattern)?;
            return self.wildcard(pattern);
        }
        if self.scanner.peek() == Some(b'%') {
            return self.fuzzy();
        }
        let start = self.scanner;
        let mut has_head = self.scanner.eat("*");
        if has_head && !self.scanner.is_at_word() && self.scanner.peek() != Some(b'$') {
            let is_alone =
                self.depth == 1 && self.clauses == 1 && self.scanner.skip_separators().is_none();
            let is_valid = is_alone || (self.syntax.dialect > 1 && !self.is_in_modifier);
            return if is_valid { Ok(Some(Node::All)) } else { Err(start.syntax_error()) };
        }
        let mut run = Vec::new();
        loop {
            let spellings = self.spellings()?;
            let has_tail = self.scanner.eat("*");
            run.extend(self.any_spelling(
                &spellings,
                Affixes { has_head, has_tail },
                Self::word,
            )?);
            if has_tail || !(self.scanner.continues_compound() || !has_head && self.continues_run())
            {
                return Ok(self.group(run, self.syntax.proximity));
            }
            has_head = false;
            self.count_clause()?;
        }
    }

    /// In dialect 1, advances to the next word if it is a plain one.
    fn continues_run(&mut self) -> bool {
        if self.syntax.dialect > 1 || self.scanner.skip_separators().is_none() {
            return false;
        }
        let mut ahead = self.scanner;
        ahead.word().is_ok()
            && ahead.peek() != Some(b'*')
            && self.scanner.clone().wildcard().is_none()
    }

    /// Parses a word or a parameter, and returns the sequences of words that it can stand for. A
    /// parameter is one word as it is given, or the words that a document with that text has.
    fn spellings(&mut self) -> Result<Vec<Vec<String>>> {
        if self.scanner.peek() != Some(b'$') {
            return Ok(vec![vec![self.scanner.word()?]]);
        }
        let value = self.parameter()?;
        let mut parts = Vec::new();
        for word in words(value) {
            if !parts.is_empty() {
                self.count_clause()?;
            }
            parts.push(word);
        }
        let whole = vec![fold_word(value)];
        Ok(if parts.is_empty() || parts == whole { vec![whole] } else { vec![whole, parts] })
    }

    /// Returns a clause that requires all words of any spelling. `clause_of` makes that of one word.
    fn any_spelling(
        &mut self,
        spellings: &[Vec<String>],
        affixes: Affixes,
        clause_of: impl Fn(&mut Self, &str, Affixes) -> Result<Clause>,
    ) -> Result<Clause> {
        let mut alternatives = Vec::new();
        for words in spellings {
            let mut children = Vec::new();
            for (position, word) in words.iter().enumerate() {
                children.extend(clause_of(self, word, affixes.of_part(position, words.len()))?);
            }
            alternatives.extend(self.group(children, self.syntax.proximity));
        }
        Ok(any_of(alternatives))
    }

    fn phrase(&mut self, text: &[u8]) -> Result<Clause> {
        self.sequence(words(text), Affixes::default(), true)
    }

    /// Returns a clause for a word or any of its synonyms.
    fn word(&mut self, word: &str, affixes: Affixes) -> Result<Clause> {
        let is_verbatim = self.syntax.is_verbatim;
        let clause = if word.contains(is_unspaced) {
            self.sequence([word.to_owned()], affixes, true)?
        } else {
            self.piece(word, affixes, is_verbatim)?
        };
        let has_affix = affixes.has_head || affixes.has_tail;
        if clause.is_none() || is_verbatim || has_affix || self.definition.synonyms.is_empty() {
            return Ok(clause);
        }
        let (mut alternatives, definition) = (Vec::from_iter(clause), self.definition);
        let ignores_accents =
            self.fields.iter().any(|field| definition.fields[*field].has(Flag::IgnoreAccents));
        let mut synonyms = BTreeSet::new();
        for member in definition.synonyms.of(word, ignores_accents) {
            self.count_clause()?;
            synonyms.extend(Some(member).filter(|member| *member != word.as_bytes()));
        }
        for synonym in synonyms {
            self.count_substitution(synonym)?;
            alternatives.extend(
                self.phrase(synonym)?.map(|it| Node::Weighted(SYNONYM_WEIGHT, Box::new(it))),
            );
        }
        Ok(any_of(alternatives))
    }

    /// Returns a clause that requires the [pieces] of some words at consecutive positions.
    fn sequence(
        &mut self,
        words: impl IntoIterator<Item = String>,
        mut affixes: Affixes,
        is_verbatim: bool,
    ) -> Result<Clause> {
        let mut texts = Vec::new();
        for word in words {
            for bytes in pieces(word.as_bytes()) {
                self.count_clause()?;
                texts.push(word[bytes].to_owned());
            }
        }
        // The run of the last character may continue in a document.
        if let [before @ .., last] = &texts[..]
            && last.chars().count() == 1
            && last.contains(is_unspaced)
        {
            let is_in_pair =
                before.last().is_some_and(|it| it.len() > last.len() && it.ends_with(last));
            affixes.has_tail = !is_in_pair && !self.is_skipped(last);
            texts.truncate(texts.len() - usize::from(is_in_pair));
        }
        affixes.has_head &= !texts.first().is_some_and(|first| first.contains(is_unspaced));
        let mut children = Vec::new();
        for (position, text) in texts.iter().enumerate() {
            children.extend(self.piece(
                text,
                affixes.of_part(position, texts.len()),
                is_verbatim,
            )?);
        }
        Ok(self.group(children, Proximity::PHRASE))
    }

    fn is_skipped(&self, word: &str) -> bool {
        !self.syntax.keeps_stop_words && self.definition.is_stop_word(word.as_bytes())
    }

    fn wildcard(&mut self, text: &[u8]) -> Result<Clause> {
        let text = fold(text);
        let Some(text) = str::from_utf8(&text).ok().filter(|text| text.contains(is_unspaced))
        else {
            return Ok(Some(self.term(Matcher::Pattern(checked(Pattern::wildcard(&text))?))));
        };
        let (inner, affixes) = (
            text.trim_matches('*'),
            Affixes { has_head: text.starts_with('*'), has_tail: text.ends_with('*') },
        );
        if inner.contains(['*', '?', '\\']) {
            return Err(invalid!(
                "Chinese, Japanese or Korean text can have wildcards only at its ends, except in a tag"
            ));
        }
        self.sequence([inner.to_owned()], affixes, true)
    }

    fn fuzzy(&mut self) -> Result<Clause> {
        let distance = (0..FUZZY_DISTANCE_MAX).take_while(|_| self.scanner.eat("%")).count();
        let mut spellings = self.spellings()?;
        while let [words] = &mut spellings[..]
            && self.scanner.continues_compound()
        {
            self.count_clause()?;
            words.push(self.scanner.word()?);
        }
        (0..distance).try_for_each(|_| self.scanner.expect("%"))?;
        self.any_spelling(&spellings, Affixes::default(), |parser, word, affixes| {
            if word.contains(is_unspaced) {
                return parser.word(word, affixes);
            } else if word.len() > EXPANDED_BYTES_MAX {
                return Err(invalid!("A fuzzy term must not exceed {EXPANDED_BYTES_MAX} bytes"));
            }
            Ok(Some(parser.term(Matcher::Fuzzy(word.to_owned(), distance))))
        })
    }

    fn piece(
        &mut self,
        text: &str,
        Affixes { has_head, has_tail }: Affixes,
        is_verbatim: bool,
    ) -> Result<Clause> {
        if has_head || has_tail {
            let pattern = checked(Pattern::affix(has_head, text.into(), has_tail))?;
            return Ok(Some(self.term(Matcher::Pattern(pattern))));
        } else if text.is_empty() {
            let keeps_empty = |field: &usize| self.definition.fields[*field].has(Flag::IndexEmpty);
            if !self.fields.iter().any(keeps_empty) {
                return Err(empty_not_indexed());
            }
        } else if self.is_skipped(text) {
            return Ok(None);
        }
        Ok(Some(self.term(if is_verbatim {
            Matcher::Exact(text.into())
        } else {
            Matcher::Stemmed(text.into())
        })))
    }

    /// In the fields that ignore accents, a term with accents is also searched without them.
    fn term(&mut self, matcher: Matcher) -> Node {
        let definition = self.definition;
        let ignores_accents = |field: &usize| definition.fields[*field].has(Flag::IgnoreAccents);
        let unaccented = self.fields.iter().any(ignores_accents).then(|| match &matcher {
            Matcher::Exact(word) => definition.without_accents(word).map(Matcher::Exact),
            Matcher::Stemmed(word) => definition.without_accents(word).map(Matcher::Stemmed),
            Matcher::Fuzzy(word, distance) => {
                definition.without_accents(word).map(|it| Matcher::Fuzzy(it, *distance))
            }
            Matcher::Pattern(pattern) => pattern.without_accents().map(Matcher::Pattern),
        });
        let mut add = |matcher, fields: Arc<[usize]>| {
            let is_phonetic =
                fields.iter().any(|field| definition.fields[*field].phonetic.is_some());
            self.query.terms.push(Term {
                matcher,
                fields,
                is_phonetic: is_phonetic.then_some(true),
            });
            Node::Term(self.query.terms.len() - 1)
        };
        let Some(unaccented) = unaccented.flatten() else {
            return add(matcher, self.fields.clone());
        };
        let ignoring = self.fields.iter().copied().filter(ignores_accents).collect();
        Node::Or(vec![add(matcher, self.fields.clone()), add(unaccented, ignoring)])
    }
}
