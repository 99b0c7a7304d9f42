//! The `INFO` text of one node.

/// The fields from which a [`Ranking`] is derived.
pub(crate) const RANKING_FIELDS: [&str; 8] = [
    "process_id",
    "quoris_shard_id",
    "quoris_raft_state",
    "quoris_term",
    "quoris_applied_index",
    "used_memory_dataset",
    "maxmemory",
    "quoris_data_capacity",
];

#[derive(Debug)]
pub(crate) struct Report {
    text: String,
    pub(crate) ranking: Ranking,
}

/// What decides whether a report stands for its shard or its process.
#[derive(Debug)]
pub(crate) struct Ranking {
    /// The host and the process ID.
    pub(crate) process: (String, u64),
    pub(crate) shard: String,
    pub(crate) is_leader: bool,
    pub(crate) term: u64,
    pub(crate) applied_index: u64,
    pub(crate) data_bytes: u64,
    /// The share of its memory limit that the data takes.
    pub(crate) fullness: f64,
}

impl Report {
    pub(crate) fn new(host: String, text: String) -> Self {
        let value_of = |name| {
            let (_, rest) = text.split_once(&format!("\n{name}:"))?;
            rest.lines().next()
        };
        let [process_id, shard, state, term, applied_index, data_bytes, maxmemory, capacity] =
            RANKING_FIELDS.map(|name| value_of(name).unwrap_or_default());
        let number = |value: &str| value.parse::<u64>().unwrap_or(0);
        let limit = [maxmemory, capacity].map(number).into_iter().filter(|it| *it > 0).min();
        let ranking = Ranking {
            process: (host, number(process_id)),
            shard: shard.to_owned(),
            is_leader: state == "leader",
            term: number(term),
            applied_index: number(applied_index),
            data_bytes: number(data_bytes),
            fullness: number(data_bytes) as f64 / limit.unwrap_or(1) as f64,
        };
        Report { text, ranking }
    }

    /// Returns the names and values in the section that has this title.
    pub(crate) fn fields(&self, title: &str) -> impl Iterator<Item = (&str, &str)> {
        let mut lines = self.text.lines();
        lines.find(|line| line.strip_prefix("# ") == Some(title));
        lines.take_while(|line| !line.starts_with('#')).filter_map(|line| line.split_once(':'))
    }
}
