//! `HIGHLIGHT` and `SUMMARIZE`: marks the words by which a text matches, and cuts it down to them.
//!
//! The text is divided into words again, so the index stores no offsets. Its bytes are only ever
//! copied or left out.
//!
//! Source: <https://redis.io/docs/latest/develop/ai/search-and-query/advanced-concepts/highlight/>.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use quoris_resp::excerpt;

use crate::arguments::Arguments;
use crate::definition::{Definition, Flag};
use crate::error::{Result, invalid};
use crate::select::MatchedWords;
use crate::text::for_each_word;
use crate::value::check_name;
use crate::work::Work;

/// How the text fields are shown, by their positions in the schema.
#[derive(Debug, Default)]
pub(super) struct Styles(BTreeMap<usize, Style>);

#[derive(Debug, Default)]
struct Style {
    /// The texts before and after a matched word.
    tags: Option<[Arc<[u8]>; 2]>,
    summary: Option<Summary>,
}

#[derive(Clone, Debug)]
struct Summary {
    fragments: usize,
    /// The length of a fragment.
    words: usize,
    separator: Arc<[u8]>,
}

/// A matched word, and its position among the words of the text.
struct Hit<'a> {
    position: usize,
    /// The byte of the text at which its mark ends.
    end: usize,
    word: &'a [u8],
}

impl Styles {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Parses the arguments of `HIGHLIGHT` or `SUMMARIZE`.
    pub fn parse(
        &mut self,
        definition: &Definition,
        option: &str,
        arguments: &mut Arguments<'_>,
    ) -> Result {
        if let Some(name) =
            definition.storage_options.iter().find(|it| ["NOOFFSETS", "NOHL"].contains(it))
        {
            return Err(invalid!("Cannot use highlight/summarize because the index has {name}"));
        }
        let text = |arguments: &mut Arguments<'_>| {
            let text = arguments.value(option)?;
            check_name(text).map(|()| Arc::from(text))
        };
        let mut tags = [&b"<b>"[..], b"</b>"].map(Arc::from);
        let mut summary = Summary { fragments: 3, words: 20, separator: Arc::from(*b"... ") };
        let (is_summary, mut listed) = (option == "SUMMARIZE", BTreeSet::new());
        let keywords: &[_] =
            if is_summary { &["FIELDS", "FRAGS", "LEN", "SEPARATOR"] } else { &["FIELDS", "TAGS"] };
        while let Some(keyword) = keywords.iter().find(|keyword| arguments.accept(keyword)) {
            match *keyword {
                "TAGS" => tags = [text(arguments)?, text(arguments)?],
                "FRAGS" => summary.fragments = arguments.integer(option)?,
                "LEN" => summary.words = arguments.integer(option)?.max(1),
                "SEPARATOR" => summary.separator = text(arguments)?,
                _ => {
                    for name in arguments.list(option)? {
                        let unknown = || invalid!("No such property `{}`", excerpt(name));
                        listed.insert(definition.field(name).ok_or_else(unknown)?);
                    }
                }
            }
        }
        for (field, _) in
            definition.text_fields().filter(|it| listed.is_empty() || listed.contains(&it.0))
        {
            let style = self.0.entry(field).or_default();
            if is_summary {
                style.summary = Some(summary.clone())
            } else {
                style.tags = Some(tags.clone())
            }
        }
        Ok(())
    }

    /// Styles the value of the attribute with this identifier, if that is a selected field.
    pub fn apply(
        &self,
        definition: &Definition,
        (identifier, text): (&[u8], &mut Vec<u8>),
        matched: &MatchedWords,
        work: &mut Work<'_>,
    ) -> Result {
        work.spend(10 * self.0.len())?;
        let is_shown = |field: &usize| definition.fields[*field].source.identifier == identifier;
        let Some((_, style)) = self.0.iter().find(|it| is_shown(it.0)) else { return Ok(()) };
        let find = |word: &[u8], is_variant: bool| {
            let (word, entries) = matched.get_key_value(word)?;
            let applies = |field| {
                is_shown(field)
                    && (!is_variant || definition.fields[*field].has(Flag::IgnoreAccents))
            };
            Some((&word[..], entries.iter().filter(|it| applies(&it.0)).map(|it| it.1).max()?))
        };
        let styled = work.temporarily(|work| {
            let (mut words, mut hits) = (Vec::new(), Vec::new());
            for_each_word(text, &mut Vec::new(), |word, bytes| {
                let variant = || find(definition.without_accents(&*word)?.as_bytes(), true);
                if let Some((word, len)) = find(word, false).or_else(variant) {
                    hits.push(Hit {
                        position: words.len(),
                        end: bytes.start + len.min(bytes.len()),
                        word,
                    });
                }
                words.push(bytes);
                work.hold(2 * (size_of::<Range<usize>>() + size_of::<Hit<'_>>()))?;
                work.spend(100 + word.len())
            })?;
            style.render(text, &words, &hits, work)
        })?;
        work.release(std::mem::replace(text, styled).len());
        work.hold(text.len())
    }
}

impl Style {
    /// `words` has the bytes of each word. Those of neighbors can overlap.
    fn render(
        &self,
        text: &[u8],
        words: &[Range<usize>],
        hits: &[Hit<'_>],
        work: &mut Work<'_>,
    ) -> Result<Vec<u8>> {
        let head = |len: usize| (Vec::from_iter(Some(0..len.min(words.len()))), &[][..]);
        let (fragments, separator) = match &self.summary {
            None => head(usize::MAX),
            Some(Summary { fragments, words: len, .. }) if hits.is_empty() => {
                head(fragments.saturating_mul(*len))
            }
            Some(summary) => (summary.select(words.len(), hits), &summary.separator[..]),
        };
        let mut out = Vec::new();
        let mut push =
            |bytes: &[u8]| work.reserve(2 * bytes.len()).map(|()| out.extend_from_slice(bytes));
        let mut hits = hits.iter().peekable();
        for Range { start, end } in fragments {
            let mut at = if start == 0 { 0 } else { words[start].start };
            while let Some([open, close]) = &self.tags
                && let Some(hit) = hits.next_if(|hit| hit.position < end)
            {
                let mut marked = words[hit.position].start..hit.end;
                while let Some(next) =
                    hits.next_if(|it| it.position < end && words[it.position].start < marked.end)
                {
                    marked.end = next.end;
                }
                if hit.position >= start {
                    [&text[at..marked.start], open, &text[marked.clone()], close]
                        .into_iter()
                        .try_for_each(&mut push)?;
                    at = marked.end;
                }
            }
            let stop = if end == words.len() {
                text.len()
            } else {
                words[..end].last().map_or(0, |it| it.end)
            };
            [&text[at..stop], separator].into_iter().try_for_each(&mut push)?;
        }
        Ok(out)
    }
}

impl Summary {
    /// Returns the positions of the words of each fragment, in ascending order. It prefers those with
    /// the most different matched words, and then those with the most.
    fn select(&self, word_count: usize, mut hits: &[Hit<'_>]) -> Vec<Range<usize>> {
        let mut groups = Vec::new();
        while let Some(first) = hits.first() {
            let len = hits.partition_point(|hit| hit.position - first.position < self.words);
            let group = hits.split_off(..len).expect("it is a part");
            let distinct: BTreeSet<_> = group.iter().map(|hit| hit.word).collect();
            groups.push((
                Reverse((distinct.len(), len)),
                first.position,
                group[len - 1].position + 1,
            ));
        }
        groups.sort_unstable();
        groups.truncate(self.fragments);
        groups.sort_unstable_by_key(|group| group.1);
        let mut fragments = Vec::<Range<usize>>::new();
        for (_, start, end) in groups {
            let start = start
                .saturating_sub((self.words - (end - start)) / 2)
                .min(word_count.saturating_sub(self.words));
            let end = start.saturating_add(self.words).min(word_count);
            match fragments.last_mut() {
                Some(previous) if previous.end >= start => previous.end = end,
                _ => fragments.push(start..end),
            }
        }
        fragments
    }
}
