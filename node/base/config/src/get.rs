//! `CONFIG GET`: looks up directives by name or glob pattern.

use quoris_resp::glob::{self, Case};

use super::Config;
use super::table::{self, DIRECTIVES};

impl Config {
    /// Returns the name and value of each directive that matches one of `patterns`, without
    /// duplicates.
    ///
    /// An alias counts as a separate name. An argument without glob characters is returned with the
    /// caller's spelling.
    pub fn get<'a>(&self, patterns: impl IntoIterator<Item = &'a str>) -> Vec<(String, String)> {
        let mut found: Vec<(String, String)> = Vec::new();
        let mut add = |name: &str, index: usize| {
            if !found.iter().any(|(known, _)| known.eq_ignore_ascii_case(name)) {
                found.push((name.into(), DIRECTIVES[index].format_value(&self.values[index])));
            }
        };
        for pattern in patterns {
            if !pattern.contains(['*', '?', '[']) {
                if let Some(index) = table::find_index(pattern) {
                    add(pattern, index);
                }
                continue;
            }
            for (index, directive) in DIRECTIVES.iter().enumerate() {
                directive
                    .names()
                    .filter(|name| matches(pattern, name))
                    .for_each(|name| add(name, index));
            }
        }
        found
    }
}

/// Case-insensitive glob match.
pub(super) fn matches(pattern: &str, name: &str) -> bool {
    glob::matches(pattern.as_bytes(), name.as_bytes(), Case::Insensitive)
}
