//! Glob patterns as `KEYS`, `SCAN … MATCH`, `CONFIG GET` and `PSUBSCRIBE` understand them.
//!
//! `*` matches any run of bytes, `?` any byte, and `[a-c]` or `[^a-c]` a byte in or not in a class.
//! A backslash escapes the next byte. Malformed patterns behave as in Redis: an unclosed class ends
//! with the pattern, a reversed range is swapped, and a trailing backslash is literal.
//!
//! Matching backtracks only to the last `*`, because a later one can absorb anything that an
//! earlier one could. The work is therefore at most `pattern.len() * text.len()`, even for a pattern
//! such as `a*a*a*a*b`.

/// Whether matching distinguishes ASCII case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Case {
    Sensitive,
    Insensitive,
}

/// Returns whether all of `text` matches `pattern`.
pub fn matches(pattern: &[u8], text: &[u8], case: Case) -> bool {
    let mut unlimited = u64::MAX;
    matches_within(pattern, text, case, &mut unlimited) == Some(true)
}

/// Like [`matches()`], but subtracts one from `steps` for each byte of the pattern that it examines.
/// Returns `None` if they run out.
pub fn matches_within(pattern: &[u8], text: &[u8], case: Case, steps: &mut u64) -> Option<bool> {
    let mut rest = pattern;
    let mut index = 0;
    // Backtracking state: the pattern after the last star, and where in the text to retry.
    let mut retry: Option<(&[u8], usize)> = None;
    loop {
        if let [b'*', tail @ ..] = rest {
            *steps = steps.checked_sub(1)?;
            retry = Some((tail, index));
            rest = tail;
            if rest.is_empty() {
                return Some(true);
            }
            continue;
        }
        // At the end of the text, any retry would have even less of it.
        let Some(&byte) = text.get(index) else { return Some(rest.is_empty()) };
        let (is_match, tail) = match_item(rest, byte, case);
        *steps = steps.checked_sub((rest.len() - tail.len()) as u64)?;
        if is_match {
            rest = tail;
            index += 1;
        } else {
            let Some((tail, from)) = retry else { return Some(false) };
            retry = Some((tail, from + 1));
            rest = tail;
            index = from + 1;
        }
    }
}

/// Matches `byte` against the first item of the pattern, which is not a star. Also returns the rest
/// of the pattern.
fn match_item(pattern: &[u8], byte: u8, case: Case) -> (bool, &[u8]) {
    match pattern {
        [] => (false, pattern),
        [b'?', tail @ ..] => (true, tail),
        [b'[', class @ ..] => in_class(class, byte, case),
        [b'\\', literal, tail @ ..] | [literal, tail @ ..] => {
            (bytes_equal(*literal, byte, case), tail)
        }
    }
}

/// Returns whether `byte` is in the class at the start of `class` (after the opening bracket), and
/// the pattern after the class.
fn in_class(class: &[u8], byte: u8, case: Case) -> (bool, &[u8]) {
    let (negated, mut rest) = match class {
        [b'^', rest @ ..] => (true, rest),
        _ => (false, class),
    };
    let mut found = false;
    loop {
        match rest {
            [] => return (found != negated, rest),
            [b'\\', literal, tail @ ..] => {
                found |= bytes_equal(*literal, byte, Case::Sensitive);
                rest = tail;
            }
            [b']', tail @ ..] => return (found != negated, tail),
            [from, b'-', to, tail @ ..] => {
                let [from, to, byte] = [*from, *to, byte].map(|byte| fold_case(byte, case));
                found |= (from.min(to)..=from.max(to)).contains(&byte);
                rest = tail;
            }
            [literal, tail @ ..] => {
                found |= bytes_equal(*literal, byte, case);
                rest = tail;
            }
        }
    }
}

fn bytes_equal(left: u8, right: u8, case: Case) -> bool {
    fold_case(left, case) == fold_case(right, case)
}

fn fold_case(byte: u8, case: Case) -> u8 {
    if case == Case::Insensitive { byte.to_ascii_lowercase() } else { byte }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_match(pattern: &str, text: &str) -> bool {
        matches(pattern.as_bytes(), text.as_bytes(), Case::Sensitive)
    }

    #[test]
    fn patterns_match_like_redis() {
        for (pattern, text, expected) in [
            ("", "", true),
            ("", "a", false),
            ("*", "", true),
            ("***", "abc", true),
            ("a", "", false),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h*llo", "heeeello", true),
            ("h*llo", "heeeell", false),
            ("*a*b", "xxaxxbxb", true),
            ("h[ae]llo", "hallo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            ("h[a-c]llo", "hdllo", false),
            ("[\\]]", "]", true),
            ("[\\-a]", "-", true),
            ("[a-]", "-", false),
            ("[a-]", "_", true),
            ("[abc", "b", true),
            ("[abc", "d", false),
            ("[]", "a", false),
            ("[^]", "a", true),
            ("[", "[", false),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("a\\", "a\\", true),
            ("\\a", "a", true),
            ("a*c?", "abcd", true),
            ("*?", "", false),
        ] {
            assert_eq!(is_match(pattern, text), expected, "{pattern:?} against {text:?}");
        }
    }

    #[test]
    fn case_can_be_ignored() {
        for (pattern, text) in [("MAX*", "maxmemory"), ("[A-C]x", "bX"), ("h[E]llo", "hello")] {
            assert!(!is_match(pattern, text), "{pattern}");
            assert!(matches(pattern.as_bytes(), text.as_bytes(), Case::Insensitive), "{pattern}");
        }
    }

    #[test]
    fn many_stars_do_not_backtrack_exponentially() {
        let pattern = "a*".repeat(200) + "b";
        assert!(!is_match(&pattern, &"a".repeat(20_000)));
    }
}
