//! Renders the `top` screen. It is designed for at least 80×24 characters, and is clipped on
//! smaller terminals.
//!
//! Color never carries information on its own, so nothing is lost with `NO_COLOR`.

use ratatui::{
    buffer::Buffer,
    layout::{Constraint, Layout, Rect},
    style::{Color, Modifier, Style, Stylize},
    text::{Line, Span},
    widgets::{Cell, Row as TableRow, Sparkline, Table, Widget},
};

use super::{
    big_keys::BigKey,
    model::{HotSlot, Row, Totals},
    prefixes::PrefixTotal,
};
use crate::{
    table::{format_bytes, format_count, pluralize, wrap_text},
    view::Role,
};

/// The sort order of the node table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortOrder {
    /// By shard, leaders first.
    #[default]
    Shard,
    /// The busiest first.
    Operations,
    /// The largest first.
    Memory,
    /// The highest replication lag first.
    Lag,
}

impl SortOrder {
    /// Returns the following order, wrapping around.
    pub fn next(self) -> Self {
        match self {
            Self::Shard => Self::Operations,
            Self::Operations => Self::Memory,
            Self::Memory => Self::Lag,
            Self::Lag => Self::Shard,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Shard => "shard",
            Self::Operations => "operations",
            Self::Memory => "memory",
            Self::Lag => "lag",
        }
    }

    fn sort(self, rows: &mut [Row]) {
        let key = |row: &Row| match self {
            Self::Shard => 0,
            Self::Operations => row.operations,
            Self::Memory => row.memory_bytes,
            Self::Lag => row.lag_entries.unwrap_or(0),
        };
        rows.sort_by_key(|row| std::cmp::Reverse(key(row)));
    }
}

/// The contents and the UI state of the screen.
#[derive(Clone, Debug, Default)]
pub struct Screen {
    /// The one-line cluster summary.
    pub summary: String,
    /// Whether the cluster is degraded or broken.
    pub is_unhealthy: bool,
    pub totals: Totals,
    /// Operations per second, the newest last.
    pub operations_history: Vec<u64>,
    pub rows: Vec<Row>,
    /// `None` if the nodes collect no slot statistics.
    pub hot_slots: Option<Vec<HotSlot>>,
    pub big_keys: Vec<BigKey>,
    pub prefixes: Vec<PrefixTotal>,
    /// The percentage of keys that the big key scans have covered.
    pub scanned_percent: u64,
    /// Why the user may not scan.
    pub scan_denial: Option<String>,
    pub order: SortOrder,
    /// The number of node rows scrolled out of view.
    pub scroll_offset: usize,
    /// Updates are suspended.
    pub is_paused: bool,
}

const HEADING: Style = Style::new().add_modifier(Modifier::REVERSED);

impl Widget for &Screen {
    fn render(self, area: Rect, buffer: &mut Buffer) {
        let details_height = if area.height >= 24 { area.height / 4 } else { 3 };
        let areas: [Rect; 6] = Layout::vertical([
            Constraint::Length(1),
            Constraint::Length(2),
            Constraint::Min(3),
            Constraint::Length(details_height),
            Constraint::Length(details_height),
            Constraint::Length(1),
        ])
        .areas(area);
        let summary = Line::from(self.summary.as_str()).bold();
        (if self.is_unhealthy { summary.red() } else { summary }).render(areas[0], buffer);
        self.draw_totals(areas[1], buffer);
        self.draw_nodes(areas[2], buffer);
        let columns = Layout::horizontal([Constraint::Length(30), Constraint::Min(20)]).spacing(2);
        let [left, right] = columns.areas(areas[3]);
        self.draw_stages(left, buffer);
        self.draw_big_keys(right, buffer);
        let [left, right] = columns.areas(areas[4]);
        self.draw_hot_slots(left, buffer);
        self.draw_prefixes(right, buffer);
        self.draw_key_bindings(areas[5], buffer);
    }
}

impl Screen {
    fn draw_totals(&self, area: Rect, buffer: &mut Buffer) {
        let [text, sparkline_area] =
            Layout::horizontal([Constraint::Length(52), Constraint::Min(10)]).areas(area);
        let totals = &self.totals;
        let lines = [
            format!(
                "{} operations/s, p50 {}, p99 {}",
                format_count(totals.operations),
                format_ms_with_unit(totals.p50_us),
                format_ms_with_unit(totals.p99_us)
            ),
            format!(
                "{}/s in, {}/s out, {} clients",
                format_bytes(totals.bytes_in_per_second),
                format_bytes(totals.bytes_out_per_second),
                format_count(totals.clients)
            ),
        ];
        draw_lines(lines.map(Line::from).into(), text, buffer);
        let first = self.operations_history.len().saturating_sub(usize::from(sparkline_area.width));
        let sparkline_style = Style::new().fg(Color::Cyan);
        Sparkline::default()
            .data(&self.operations_history[first..])
            .style(sparkline_style)
            .render(sparkline_area, buffer);
    }

    fn draw_nodes(&self, area: Rect, buffer: &mut Buffer) {
        let heading = ["NODE", "S", "ROLE", "OPS/S", "P50 MS", "P99 MS", "MEMORY", "CPU", "LAG"];
        let cells = heading.iter().enumerate().map(|(index, name)| {
            let line = Line::from(*name);
            Cell::from(if index > 2 { line.right_aligned() } else { line })
        });
        let widths = [Constraint::Min(15)]
            .into_iter()
            .chain([1, 9, 9, 6, 6, 9, 5, 7].map(Constraint::Length));
        let mut rows = self.rows.clone();
        self.order.sort(&mut rows);
        let visible_rows = usize::from(area.height).saturating_sub(1);
        let first = self.scroll_offset.min(rows.len().saturating_sub(visible_rows));
        let rows = rows[first..].iter().map(node_row);
        Table::new(rows, widths).header(TableRow::new(cells).style(HEADING)).render(area, buffer);
    }

    fn draw_stages(&self, area: Rect, buffer: &mut Buffer) {
        let line = |name: &str, p50: &str, p99: &str| format!("{name:<12}{p50:>9}{p99:>9}");
        let mut lines = vec![Line::from(line("STAGE", "P50 MS", "P99 MS")).style(HEADING)];
        for stage in &self.totals.stages {
            let text = line(stage.stage, &format_ms(stage.p50_us), &format_ms(stage.p99_us));
            lines.push(Line::from(text));
        }
        draw_lines(lines, area, buffer);
    }

    fn draw_hot_slots(&self, area: Rect, buffer: &mut Buffer) {
        let mut lines =
            vec![Line::from(format!("{:<30}", "HOT SLOTS           CPU")).style(HEADING)];
        match &self.hot_slots {
            None => lines.push(Line::from("slot statistics are disabled")),
            Some(slots) if slots.is_empty() => lines.push(Line::from("no activity")),
            Some(slots) => lines.extend(slots.iter().map(|hot| {
                let percent = format!("{:.1} %", hot.cpu_percent);
                Line::from(format!("{:<6} shard {:<4}{percent:>8}", hot.slot, hot.shard))
            })),
        }
        draw_lines(lines, area, buffer);
    }

    fn draw_big_keys(&self, area: Rect, buffer: &mut Buffer) {
        let lines = self.big_keys.iter().map(|key| {
            let (size, db) = (format_bytes(key.bytes), format_db(key.db));
            format!("{size:>9}  {:<6} {db}{}", key.kind, key.name)
        });
        self.draw_scan_result("BIG KEYS", lines, area, buffer);
    }

    fn draw_prefixes(&self, area: Rect, buffer: &mut Buffer) {
        let lines = self.prefixes.iter().map(|total| {
            let (size, keys) = (format_bytes(total.bytes), pluralize(total.keys, "key"));
            let prefix = if total.prefix.is_empty() { "(no prefix)" } else { &total.prefix };
            format!("{size:>9}  {keys:>14}  {}{prefix}", format_db(total.db))
        });
        self.draw_scan_result("PREFIXES", lines, area, buffer);
    }

    fn draw_scan_result(
        &self,
        title: &str,
        lines: impl Iterator<Item = String>,
        area: Rect,
        buffer: &mut Buffer,
    ) {
        let title = match self.scanned_percent {
            100 => title.to_owned(),
            percent => format!("{title}  {percent} % scanned"),
        };
        let width = usize::from(area.width);
        let heading = Line::from(format!("{title:<width$}")).style(HEADING);
        let denial =
            self.scan_denial.as_ref().map_or_else(String::new, |it| wrap_text(it, width, ""));
        let lines = denial.lines().map(String::from).chain(lines).map(Line::from);
        draw_lines([heading].into_iter().chain(lines).collect(), area, buffer);
    }

    fn draw_key_bindings(&self, area: Rect, buffer: &mut Buffer) {
        let pause = if self.is_paused { "resume (paused)" } else { "pause" };
        let sort = format!("sort ({})", self.order.name());
        let keys = [("q", "quit"), ("p", pause), ("s", &sort), ("up/down", "scroll")];
        let spans = keys.iter().flat_map(|(key, action)| {
            [Span::from(format!(" {key} ")).style(HEADING), Span::from(format!(" {action}  "))]
        });
        spans.collect::<Line<'_>>().render(area, buffer);
    }
}

fn draw_lines(lines: Vec<Line<'_>>, area: Rect, buffer: &mut Buffer) {
    for (line, row) in lines.into_iter().zip(area.rows()) {
        line.render(row, buffer);
    }
}

fn node_row(row: &Row) -> TableRow<'static> {
    let right = |text: String| Cell::from(Line::from(text).right_aligned());
    let name = [Cell::from(row.node.clone()), Cell::from(row.shard.to_string())];
    if !row.reachable {
        let status = [Cell::from("no answer")];
        return TableRow::new(name.into_iter().chain(status)).style(Style::new().red().bold());
    }
    let (role, style) = match row.role {
        Some(Role::Leader) => ("leader", Style::new().bold()),
        _ if row.standby => ("standby", Style::new()),
        _ => ("follower", Style::new()),
    };
    let lag = row.lag_entries.map_or_else(String::new, format_count);
    let numbers = [
        format_count(row.operations),
        format_ms(row.p50_us),
        format_ms(row.p99_us),
        format_bytes(row.memory_bytes),
        format!("{} %", row.cpu_percent),
        lag,
    ];
    let cells = name.into_iter().chain([Cell::from(role)]).chain(numbers.into_iter().map(right));
    TableRow::new(cells).style(style)
}

/// Precedes a key name. The default database is not shown.
fn format_db(db: u16) -> String {
    if db == 0 { String::new() } else { format!("[{db}] ") }
}

fn format_ms_with_unit(microseconds: Option<u64>) -> String {
    let unit = if microseconds.is_some() { " ms" } else { "" };
    format_ms(microseconds) + unit
}

/// Formats microseconds as milliseconds, with two decimals below 10 ms.
fn format_ms(microseconds: Option<u64>) -> String {
    match microseconds {
        None => "-".into(),
        Some(us @ 0..10_000) => format!("{:.2}", us as f64 / 1000.0),
        Some(us) => format_count(us / 1000),
    }
}

/// Renders the screen as plain text.
pub fn render_text(screen: &Screen, width: u16, height: u16) -> String {
    let area = Rect::new(0, 0, width, height);
    let mut buffer = Buffer::empty(area);
    screen.render(area, &mut buffer);
    let symbols: Vec<&str> = buffer.content().iter().map(ratatui::buffer::Cell::symbol).collect();
    let lines =
        symbols.chunks(usize::from(width)).map(|line| line.concat().trim_end().to_owned() + "\n");
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::{super::model::fixture::busy_model, *};

    fn screen() -> Screen {
        super::super::build_screen(&busy_model()).expect("some nodes responded")
    }

    #[test]
    fn default_terminal_shows_all_sections() {
        let text = render_text(&screen(), 80, 24);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 24);
        assert!(lines[0].starts_with("degraded: 2 shards, 6 nodes, 3,000 keys"), "{text}");
        assert!(lines[1].starts_with("400,000 operations/s, p50 5.24 ms, p99 5.24 ms"), "{text}");
        let heading =
            "NODE                 S ROLE          OPS/S P50 MS P99 MS    MEMORY   CPU     LAG";
        assert_eq!(lines[3], heading, "{text}");
        assert!(lines[4].starts_with("127.0.0.1:7000       A leader      100,000"), "{text}");
        assert!(lines[9].starts_with("127.0.0.1:7005       B no answer"), "{text}");
        assert!(text.contains("0      shard A      2.0 %"), "{text}");
        assert!(text.contains(" 12.0 MiB  hash   carts"), "{text}");
        assert!(text.contains("\nsync             4.20     4.20"), "{text}");
        assert!(text.contains("\napply               -        -"), "{text}");
        assert!(text.contains("  3.0 MiB           1 key  [2] user:"), "{text}");
        assert!(lines[23].starts_with(" q  quit"), "{text}");
    }

    #[test]
    fn any_terminal_size_renders() {
        for (width, height) in [(1, 1), (20, 5), (80, 10), (200, 60)] {
            assert_eq!(render_text(&screen(), width, height).lines().count(), usize::from(height));
        }
    }

    #[test]
    fn nodes_are_sorted_and_scrolled() {
        let mut screen = screen();
        screen.order = SortOrder::Operations;
        screen.rows.reverse();
        assert!(render_text(&screen, 80, 24).contains("\n127.0.0.1:7000"));
        screen.scroll_offset = 99;
        let scrolled = render_text(&screen, 80, 14);
        assert!(
            scrolled.contains("127.0.0.1:7005") && !scrolled.contains("127.0.0.1:7000"),
            "{scrolled}"
        );
    }

    #[test]
    fn durations_are_formatted_compactly() {
        let texts = [None, Some(66), Some(9999), Some(12_345)].map(format_ms);
        assert_eq!(texts, ["-", "0.07", "10.00", "12"]);
    }
}
