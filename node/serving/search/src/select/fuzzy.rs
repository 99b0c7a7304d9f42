//! Finds the words of a dictionary that are within a Levenshtein distance of a target.
//!
//! The sorted words are walked like a trie. Each character adds a row to the table of distances, and
//! a prefix that is too far from every prefix of the target skips all words that start with it.

use crate::error::Result;
use crate::segment::Strings;
use crate::segment::terms::{WORD_END, split_word};
use crate::work::Work;

const FAR: u8 = u8::MAX;

/// The distances from a prefix of `depth` characters to those prefixes of the target whose length
/// differs by at most [`Row::DISTANCE`].
#[derive(Clone, Copy)]
struct Row<const CELLS: usize> {
    depth: usize,
    cells: [u8; CELLS],
}

impl<const CELLS: usize> Row<CELLS> {
    const DISTANCE: usize = CELLS / 2;

    fn first(target: &[char]) -> Self {
        let distance =
            |cell: usize| cell.checked_sub(Self::DISTANCE).filter(|len| *len <= target.len());
        Row {
            depth: 0,
            cells: std::array::from_fn(|cell| distance(cell).map_or(FAR, |it| it as u8)),
        }
    }

    /// The character of the target after the prefix that a cell stands for.
    fn next_character(&self, cell: usize, target: &[char]) -> Option<char> {
        target.get((self.depth + cell).checked_sub(Self::DISTANCE)?).copied()
    }

    fn next(&self, character: char, target: &[char]) -> Self {
        let mut next = Row { depth: self.depth + 1, cells: [FAR; _] };
        let mut left = FAR;
        for cell in 0..self.cells.len() {
            let above = self.cells.get(cell + 1).map_or(FAR, |above| above.saturating_add(1));
            left = match self.next_character(cell, target) {
                Some(expected) => {
                    let diagonal = self.cells[cell].saturating_add((expected != character).into());
                    diagonal.min(above).min(left.saturating_add(1))
                }
                // It is either the empty prefix of the target, or beyond one of its ends.
                None if self.depth + cell < Self::DISTANCE => above,
                None => FAR,
            };
            next.cells[cell] = left;
        }
        next
    }

    /// The distance to the whole target.
    fn distance(&self, target: &[char]) -> u8 {
        let cell = (target.len() + Self::DISTANCE).checked_sub(self.depth);
        cell.and_then(|cell| self.cells.get(cell)).copied().unwrap_or(FAR)
    }
}

/// Calls `visit` with the index of each term whose word is within `distance` of `target`. That is
/// from 1 to 4.
pub(super) fn for_each_near(
    terms: &Strings,
    target: &str,
    distance: usize,
    work: &mut Work<'_>,
    visit: &mut dyn FnMut(usize, &mut Work<'_>) -> Result,
) -> Result {
    let walk = [walk::<3>, walk::<5>, walk::<7>, walk::<9>][distance - 1];
    walk(terms, &target.chars().collect::<Vec<_>>(), work, visit)
}

fn walk<const CELLS: usize>(
    terms: &Strings,
    target: &[char],
    work: &mut Work<'_>,
    visit: &mut dyn FnMut(usize, &mut Work<'_>) -> Result,
) -> Result {
    let distance = Row::<CELLS>::DISTANCE as u8;
    // The characters of the previous word, each with the row after it.
    let mut path = vec![('\0', Row::<CELLS>::first(target))];
    let (mut index, mut sought) = (0, Vec::new());
    'terms: while index < terms.len() {
        work.spend(120)?;
        let word = str::from_utf8(split_word(terms.get(index)).0).expect("a folded word is UTF-8");
        let mut depth = 0;
        for (offset, character) in word.char_indices() {
            if path.get(depth + 1).is_none_or(|(previous, _)| *previous != character) {
                let row = path[depth].1;
                let next = row.next(character, target);
                if next.cells.iter().all(|cell| *cell > distance) {
                    // No edit is left, so only a character of the target can follow this prefix.
                    let open = (0..row.cells.len()).filter(|cell| row.cells[*cell] <= distance);
                    let viable = open.filter_map(|cell| row.next_character(cell, target));
                    sought.clear();
                    sought.extend_from_slice(&word.as_bytes()[..offset]);
                    match viable.filter(|viable| *viable > character).min() {
                        Some(viable) => sought.extend(viable.encode_utf8(&mut [0; 4]).bytes()),
                        None => sought.push(WORD_END),
                    }
                    index = terms.seek(index + 1, &sought);
                    continue 'terms;
                }
                path.truncate(depth + 1);
                path.push((character, next));
            }
            depth += 1;
        }
        if depth > 0 && path[depth].1.distance(target) <= distance {
            visit(index, work)?;
        }
        index += 1;
    }
    Ok(())
}
