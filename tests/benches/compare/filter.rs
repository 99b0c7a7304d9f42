//! Selects the cases of a suite, with the text after the colon in `SUITE:FILTER`.

/// Whether `filter` selects the case called `name`.
///
/// Commas separate alternatives. `=WORD` selects the names that start with that word, and any other
/// text selects the names that contain it. An empty filter therefore selects all.
pub fn selects(filter: &str, name: &str) -> bool {
    filter.split(',').any(|part| match part.strip_prefix('=') {
        Some(word) => name.split([' ', ',']).next() == Some(word),
        None => name.contains(part),
    })
}

/// Splits `FIRST@SECOND` into two filters. The second is optional.
pub fn split(filter: &str) -> (&str, &str) {
    filter.split_once('@').unwrap_or((filter, ""))
}
