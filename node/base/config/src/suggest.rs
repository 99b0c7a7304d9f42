//! "Did you mean" suggestions for misspelled directive names.

use super::table::DIRECTIVES;

/// Returns the directive name closest to `name`, if it is within a small edit distance.
pub fn nearest(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase().replace('_', "-");
    let max_distance = (name.len() / 4).clamp(1, 4);
    DIRECTIVES
        .iter()
        .flat_map(super::Directive::names)
        .map(|known| (strsim::osa_distance(&name, known), known))
        .filter(|(distance, _)| *distance <= max_distance)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, known)| known)
}

#[cfg(test)]
mod tests {
    use super::nearest;

    #[test]
    fn suggests_similar_names() {
        for (input, expected) in [
            ("maxmemry", Some("maxmemory")),
            ("max-memory", Some("maxmemory")),
            ("MAXCLIENT", Some("maxclients")),
            ("prot", Some("port")),
            ("append_fsync", Some("appendfsync")),
            ("slave-prioritty", Some("slave-priority")),
            ("cluster-announce-hostnames", Some("cluster-announce-hostname")),
            ("nonsense", None),
            ("x", None),
        ] {
            assert_eq!(nearest(input), expected, "{input}");
        }
    }
}
