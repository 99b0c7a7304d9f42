//! Formats and summarizes the results of the suite `commands`, with one column per path.

use crate::page::report;
use crate::table::median;

/// The number of cases in each list of the slowest.
const SLOWEST_COUNT: usize = 10;

/// The results of one case with one size.
pub struct Row {
    pub requests: &'static str,
    pub is_large: bool,
    pub has_one_key: bool,
    /// For each path; `None` if it refuses the case.
    pub cells: Vec<Option<Cell>>,
}

/// The CPU time per instance of a case.
#[derive(Clone, Copy)]
pub struct Cell {
    pub quoris_us: f64,
    /// `None` if Redis lacks the command.
    pub redis_us: Option<f64>,
}

impl Cell {
    fn ratio(self) -> Option<f64> {
        Some(self.quoris_us / self.redis_us?)
    }

    fn format(self) -> String {
        self.ratio().map_or_else(|| format_micros(self.quoris_us), format_ratio)
    }
}

impl Row {
    pub fn format(&self) -> String {
        let redis = self.cells.iter().flatten().find_map(|cell| cell.redis_us);
        let redis = redis.map(format_micros).unwrap_or_default();
        let cells = self.cells.iter().map(|cell| cell.map(Cell::format).unwrap_or_default());
        let (requests, size) = (self.requests, if self.is_large { ", large" } else { "" });
        format!("| `{requests}`{size} | {redis} | {} |", cells.collect::<Vec<_>>().join(" | "))
    }
}

fn format_micros(micros: f64) -> String {
    format!("{micros:.1} µs")
}

fn format_ratio(ratio: f64) -> String {
    format!("{ratio:.2}×")
}

pub fn header(titles: &[&str]) -> String {
    format!("| case | Redis | {} |\n|---|---|{}", titles.join(" | "), "---|".repeat(titles.len()))
}

/// Prints the slowest cases of each column, and reports the medians and the slowest of all columns.
pub fn summarize(titles: &[&str], rows: &[Row]) {
    let mut rankings = Vec::new();
    for (column, title) in titles.iter().enumerate() {
        let rated = rows.iter().filter_map(|row| Some((row.cells[column]?.ratio()?, row)));
        let mut ranking: Vec<(f64, &Row)> = rated.collect();
        ranking.sort_by(|a, b| b.0.total_cmp(&a.0));
        println!("\nThe slowest in the column \"{title}\":\n\n{}", header(titles));
        ranking.iter().take(SLOWEST_COUNT).for_each(|(_, row)| println!("{}", row.format()));
        rankings.push(ranking);
    }
    report!(
        "\nRatios compare all nodes with one Redis, and the cases are the slowest of each column. \
         The last three use the standalone port of a single node, of a follower in a shard of \
         three, and of three shards without followers.\n\n{}",
        header(titles)
    );
    for (group, has_one_key) in [("with one key", true), ("others", false)] {
        let ratios = |ranking: &Vec<(f64, &Row)>| -> Vec<f64> {
            let members = ranking.iter().filter(|(_, row)| row.has_one_key == has_one_key);
            members.map(|(ratio, _)| *ratio).collect()
        };
        let columns: Vec<Vec<f64>> = rankings.iter().map(ratios).collect();
        if columns.iter().all(|column| !column.is_empty()) {
            let count = columns[0].len();
            let medians: Vec<String> = columns.into_iter().map(median).map(format_ratio).collect();
            report!("| **median of {count} {group}** | | {} |", medians.join(" | "));
        }
    }
    let mut slowest = Vec::new();
    for rank in 0..SLOWEST_COUNT {
        for (_, row) in rankings.iter().filter_map(|ranking| ranking.get(rank)) {
            let text = row.format();
            if !slowest.contains(&text) {
                slowest.push(text);
            }
        }
    }
    slowest.iter().take(SLOWEST_COUNT).for_each(|text| report!("{text}"));
}
