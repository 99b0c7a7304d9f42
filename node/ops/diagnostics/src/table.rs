//! Plain-text formatting of tables, paragraphs, counts and sizes.

/// Formats rows under a heading, with two spaces between columns. `right_aligned` holds column
/// indexes.
pub fn format_table(heading: &[&str], rows: &[Vec<String>], right_aligned: &[usize]) -> String {
    let width = |column: usize| {
        let cells = rows.iter().map(|row| row[column].chars().count());
        cells.chain([heading[column].chars().count()]).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..heading.len()).map(width).collect();
    let line = |cells: Vec<&str>| {
        let padded = cells.iter().zip(&widths).enumerate().map(|(column, (cell, width))| {
            if right_aligned.contains(&column) {
                format!("{cell:>width$}")
            } else {
                format!("{cell:<width$}")
            }
        });
        padded.collect::<Vec<_>>().join("  ").trim_end().to_owned() + "\n"
    };
    let body = rows.iter().map(|row| line(row.iter().map(String::as_str).collect()));
    std::iter::once(line(heading.to_vec())).chain(body).collect()
}

/// Word-wraps `text` to `width` characters and prefixes each line with `indent`.
pub fn wrap_text(text: &str, width: usize, indent: &str) -> String {
    let mut lines = String::new();
    let mut line = indent.to_owned();
    for word in text.split_whitespace() {
        let is_full = line.chars().count() + 1 + word.chars().count() > width;
        if is_full && line.len() > indent.len() {
            lines.extend([&line, "\n"]);
            indent.clone_into(&mut line);
        }
        if line.len() > indent.len() {
            line.push(' ');
        }
        line.push_str(word);
    }
    lines + &line + "\n"
}

/// Formats a count with its noun: `1 key`, `2 keys`.
pub fn pluralize(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", format_count(count))
}

/// Formats `1234567` as `1,234,567`.
pub fn format_count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a size in binary units, such as `1.5 MiB`.
pub fn format_bytes(count: u64) -> String {
    let power = count.checked_ilog(1024).unwrap_or(0).min(4);
    let unit = ["B", "KiB", "MiB", "GiB", "TiB"][power as usize];
    let value = count as f64 / 1024_u64.pow(power) as f64;
    if power == 0 { format!("{count} B") } else { format!("{value:.1} {unit}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let rows = vec![vec!["a".into(), "1".into()], vec!["long".into(), "100".into()]];
        assert_eq!(format_table(&["name", "n"], &rows, &[1]), "name    n\na       1\nlong  100\n");
    }

    #[test]
    fn long_lines_break_between_words() {
        assert_eq!(wrap_text("one two three", 8, " "), " one two\n three\n");
        assert_eq!(wrap_text("unbreakable one", 4, ""), "unbreakable\none\n");
    }

    #[test]
    fn counts_and_sizes_are_formatted() {
        assert_eq!(
            ["0", "999", "1,000", "1,234,567"],
            [0, 999, 1000, 1_234_567].map(format_count).each_ref().map(String::as_str)
        );
        assert_eq!(format_bytes(1023), "1023 B");
        assert_eq!(format_bytes(1536 * 1024), "1.5 MiB");
    }
}
