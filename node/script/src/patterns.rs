//! A Lua pattern matcher that charges its work to the script's step budget ([`Meter`]).
//!
//! A pattern such as `.-.-.-b` takes time polynomial in the subject's length, and Lua's own matcher
//! recurses for every optional item until the stack overflows. Neither executes Lua instructions,
//! so the budget would not limit them. This matcher produces the same matches and errors as Lua
//! 5.1, but it charges the budget and limits its recursion depth.
//!
//! Source: Lua 5.1 reference manual, 5.4.1. As in Lua 5.1, a pattern ends at its first NUL byte.

use crate::meter::Meter;

/// The maximum number of captures in a pattern.
const CAPTURES_MAX: usize = 32;
/// The maximum recursion depth. Lua 5.2 introduced the same limit.
const DEPTH_MAX: usize = 200;
/// The number of matcher steps between budget checks.
const STEPS_PER_CHARGE: u32 = 1024;

/// The error is Lua's message for an invalid pattern, or the string "budget" if the script was
/// aborted, for example because it has exhausted its step budget.
pub(crate) type MatchResult<T> = Result<T, &'static str>;

/// The state of a capture: unfinished, a position capture `()`, or closed with this length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CaptureState {
    Open,
    Position,
    Closed(usize),
}

/// A captured value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Capture {
    /// The start and exclusive end of a substring, 0-based.
    Text(usize, usize),
    /// A 1-based position in the subject.
    Position(usize),
}

/// Matches one pattern against one subject. In its methods, `s` is an offset in the subject and `p`
/// an offset in the pattern.
pub(crate) struct Matcher<'a> {
    meter: &'a Meter,
    subject: &'a [u8],
    pattern: &'a [u8],
    /// The start offset in the subject and the state of each capture.
    captures: [(usize, CaptureState); CAPTURES_MAX],
    capture_count: usize,
    depth: usize,
    steps: u32,
}

impl<'a> Matcher<'a> {
    pub(crate) fn new(meter: &'a Meter, subject: &'a [u8], pattern: &'a [u8]) -> Self {
        let end = len_before_nul(pattern);
        Matcher {
            meter,
            subject,
            pattern: &pattern[..end],
            captures: [(0, CaptureState::Open); CAPTURES_MAX],
            capture_count: 0,
            depth: 0,
            steps: 0,
        }
    }

    /// Returns the start and end of the first match at or after `from`. An anchored match must
    /// start at `from`.
    pub(crate) fn find(
        &mut self,
        from: usize,
        is_anchored: bool,
    ) -> MatchResult<Option<(usize, usize)>> {
        for start in from..=self.subject.len() {
            self.capture_count = 0;
            self.depth = 0;
            if let Some(end) = self.match_at(start, 0)? {
                self.flush_steps()?;
                return Ok(Some((start, end)));
            }
            if is_anchored {
                break;
            }
        }
        self.flush_steps()?;
        Ok(None)
    }

    /// Returns the number of explicit captures in the last match.
    pub(crate) fn capture_count(&self) -> usize {
        self.capture_count
    }

    /// Returns the number of values that the last match yields. Without captures, the whole match
    /// is the only value.
    pub(crate) fn value_count(&self) -> usize {
        self.capture_count.max(1)
    }

    /// Returns capture `index` (0-based) of the last match, which spans `bounds`.
    pub(crate) fn capture(&self, index: usize, bounds: (usize, usize)) -> MatchResult<Capture> {
        if index >= self.capture_count {
            return if index == 0 {
                Ok(Capture::Text(bounds.0, bounds.1))
            } else {
                Err("invalid capture index")
            };
        }
        let (start, state) = self.captures[index];
        match state {
            CaptureState::Open => Err("unfinished capture"),
            CaptureState::Position => Ok(Capture::Position(start + 1)),
            CaptureState::Closed(len) => Ok(Capture::Text(start, start + len)),
        }
    }

    fn step(&mut self) -> MatchResult<()> {
        self.steps += 1;
        if self.steps < STEPS_PER_CHARGE { Ok(()) } else { self.flush_steps() }
    }

    /// Charges the accumulated steps to the budget.
    fn flush_steps(&mut self) -> MatchResult<()> {
        let steps = std::mem::take(&mut self.steps);
        let must_abort = self.meter.charge(steps.into());
        if must_abort { Err("budget") } else { Ok(()) }
    }

    /// Returns the pattern byte at `offset`, or NUL past the end.
    fn pattern_byte(&self, offset: usize) -> u8 {
        self.pattern.get(offset).copied().unwrap_or(0)
    }

    /// Matches the pattern from `p` against the subject from `s`, and returns the end of the match.
    fn match_at(&mut self, s: usize, p: usize) -> MatchResult<Option<usize>> {
        if self.depth == DEPTH_MAX {
            return Err("pattern too complex");
        }
        self.depth += 1;
        let found = self.match_items(s, p);
        self.depth -= 1;
        found
    }

    fn match_items(&mut self, mut s: usize, mut p: usize) -> MatchResult<Option<usize>> {
        loop {
            self.step()?;
            match self.pattern_byte(p) {
                0 => return Ok(Some(s)),
                b'(' if self.pattern_byte(p + 1) == b')' => {
                    return self.open_capture(s, p + 2, CaptureState::Position);
                }
                b'(' => return self.open_capture(s, p + 1, CaptureState::Open),
                b')' => return self.close_capture(s, p + 1),
                b'$' if self.pattern_byte(p + 1) == 0 => {
                    return Ok((s == self.subject.len()).then_some(s));
                }
                b'%' if self.pattern_byte(p + 1) == b'b' => {
                    let Some(end) = self.match_balanced(s, p + 2)? else { return Ok(None) };
                    (s, p) = (end, p + 4);
                    continue;
                }
                b'%' if self.pattern_byte(p + 1) == b'f' => {
                    let Some(end) = self.match_frontier(s, p + 2)? else { return Ok(None) };
                    p = end;
                    continue;
                }
                b'%' if self.pattern_byte(p + 1).is_ascii_digit() => {
                    let Some(end) = self.match_back_reference(s, self.pattern_byte(p + 1))? else {
                        return Ok(None);
                    };
                    (s, p) = (end, p + 2);
                    continue;
                }
                _ => {}
            }
            let end = self.item_end(p)?;
            match self.pattern_byte(end) {
                b'?' => {
                    if self.matches_single(s, p, end)?
                        && let Some(found) = self.match_at(s + 1, end + 1)?
                    {
                        return Ok(Some(found));
                    }
                    p = end + 1;
                }
                b'*' => return self.match_greedy(s, p, end),
                b'+' if self.matches_single(s, p, end)? => return self.match_greedy(s + 1, p, end),
                b'-' => return self.match_lazy(s, p, end),
                _ if self.pattern_byte(end) != b'+' && self.matches_single(s, p, end)? => {
                    (s, p) = (s + 1, end)
                }
                _ => return Ok(None),
            }
        }
    }

    /// Returns the offset after the single-character item that starts at `p`.
    fn item_end(&self, p: usize) -> MatchResult<usize> {
        match self.pattern_byte(p) {
            b'%' if self.pattern_byte(p + 1) == 0 => Err("malformed pattern (ends with '%')"),
            b'%' => Ok(p + 2),
            b'[' => {
                let mut p = p + 1;
                if self.pattern_byte(p) == b'^' {
                    p += 1;
                }
                loop {
                    match self.pattern_byte(p) {
                        0 => return Err("malformed pattern (missing ']')"),
                        b'%' if self.pattern_byte(p + 1) != 0 => p += 2,
                        _ => p += 1,
                    }
                    if self.pattern_byte(p) == b']' {
                        return Ok(p + 1);
                    }
                }
            }
            _ => Ok(p + 1),
        }
    }

    /// Returns whether the subject byte at `s` matches the item at `p..end`.
    fn matches_single(&mut self, s: usize, p: usize, end: usize) -> MatchResult<bool> {
        self.step()?;
        let Some(&byte) = self.subject.get(s) else { return Ok(false) };
        Ok(match self.pattern_byte(p) {
            b'.' => true,
            b'%' => is_in_class(byte, self.pattern_byte(p + 1)),
            b'[' => {
                // A long set costs steps in proportion to its length.
                self.steps += ((end - p) / 8) as u32;
                self.is_in_set(byte, p, end - 1)
            }
            literal => literal == byte,
        })
    }

    /// Returns whether `byte` is in the set that opens at `p` and closes at `last`.
    fn is_in_set(&self, byte: u8, p: usize, last: usize) -> bool {
        let is_complement = self.pattern_byte(p + 1) == b'^';
        let mut p = p + 1 + usize::from(is_complement);
        while p < last {
            if self.pattern_byte(p) == b'%' {
                if is_in_class(byte, self.pattern_byte(p + 1)) {
                    return !is_complement;
                }
                p += 2;
            } else if self.pattern_byte(p + 1) == b'-' && p + 2 < last {
                if (self.pattern_byte(p)..=self.pattern_byte(p + 2)).contains(&byte) {
                    return !is_complement;
                }
                p += 3;
            } else {
                if self.pattern_byte(p) == byte {
                    return !is_complement;
                }
                p += 1;
            }
        }
        is_complement
    }

    fn match_greedy(&mut self, s: usize, p: usize, end: usize) -> MatchResult<Option<usize>> {
        let mut last = s;
        while self.matches_single(last, p, end)? {
            last += 1;
        }
        for from in (s..=last).rev() {
            if let Some(found) = self.match_at(from, end + 1)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn match_lazy(&mut self, mut s: usize, p: usize, end: usize) -> MatchResult<Option<usize>> {
        loop {
            if let Some(found) = self.match_at(s, end + 1)? {
                return Ok(Some(found));
            }
            if !self.matches_single(s, p, end)? {
                return Ok(None);
            }
            s += 1;
        }
    }

    fn open_capture(
        &mut self,
        s: usize,
        p: usize,
        state: CaptureState,
    ) -> MatchResult<Option<usize>> {
        if self.capture_count >= CAPTURES_MAX {
            return Err("too many captures");
        }
        self.captures[self.capture_count] = (s, state);
        self.capture_count += 1;
        let found = self.match_at(s, p)?;
        if found.is_none() {
            self.capture_count -= 1;
        }
        Ok(found)
    }

    fn close_capture(&mut self, s: usize, p: usize) -> MatchResult<Option<usize>> {
        let open = (0..self.capture_count)
            .rev()
            .find(|index| self.captures[*index].1 == CaptureState::Open);
        let index = open.ok_or("invalid pattern capture")?;
        self.captures[index].1 = CaptureState::Closed(s - self.captures[index].0);
        let found = self.match_at(s, p)?;
        if found.is_none() {
            self.captures[index].1 = CaptureState::Open;
        }
        Ok(found)
    }

    /// Matches `%b()`. Returns the offset after the delimiter that closes the one at `s`.
    fn match_balanced(&mut self, s: usize, p: usize) -> MatchResult<Option<usize>> {
        let (open, close) = (self.pattern_byte(p), self.pattern_byte(p + 1));
        if open == 0 || close == 0 {
            return Err("unbalanced pattern");
        }
        if self.subject.get(s) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1;
        for index in s + 1..self.subject.len() {
            self.step()?;
            let byte = self.subject[index];
            if byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(index + 1));
                }
            } else if byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// Matches `%f[set]`. Returns the pattern offset after the set if `s` is a transition into the
    /// set.
    fn match_frontier(&mut self, s: usize, p: usize) -> MatchResult<Option<usize>> {
        if self.pattern_byte(p) != b'[' {
            return Err("missing '[' after '%f' in pattern");
        }
        let end = self.item_end(p)?;
        let previous = if s == 0 { 0 } else { self.subject[s - 1] };
        let current = self.subject.get(s).copied().unwrap_or(0);
        let is_frontier =
            !self.is_in_set(previous, p, end - 1) && self.is_in_set(current, p, end - 1);
        Ok(is_frontier.then_some(end))
    }

    /// Matches a back reference such as `%1`. Returns the subject offset after it.
    fn match_back_reference(&mut self, s: usize, digit: u8) -> MatchResult<Option<usize>> {
        let index = usize::from(digit).wrapping_sub(usize::from(b'1'));
        if index >= self.capture_count || self.captures[index].1 == CaptureState::Open {
            return Err("invalid capture index");
        }
        let (start, CaptureState::Closed(len)) = self.captures[index] else { return Ok(None) };
        // Comparing eight bytes costs one step.
        self.steps += (len / 8) as u32;
        let is_match = self.subject[s..].starts_with(&self.subject[start..start + len]);
        Ok(is_match.then_some(s + len))
    }
}

fn len_before_nul(pattern: &[u8]) -> usize {
    pattern.iter().position(|byte| *byte == 0).unwrap_or(pattern.len())
}

/// Returns whether `byte` is in the character class `class`. An uppercase letter denotes the
/// complement.
fn is_in_class(byte: u8, class: u8) -> bool {
    let is_in_class = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return byte == class,
    };
    is_in_class == class.is_ascii_lowercase()
}
