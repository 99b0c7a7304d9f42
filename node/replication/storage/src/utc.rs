//! Formats and parses UTC timestamps.

use time::{Date, Month, UtcDateTime};

/// Milliseconds of a day.
pub const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Formats a time as `2026-01-31T12:30:00.250Z`, or as a number if it is after the year 9999.
pub fn format(unix_ms: u64) -> String {
    let Ok(time) = UtcDateTime::from_unix_timestamp((unix_ms / 1000) as i64) else {
        return format!("{unix_ms} ms after the Unix epoch");
    };
    let (hour, minute, second) = time.as_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{:03}Z", time.date(), unix_ms % 1000)
}

/// Parses a timestamp as written by [`format()`] into milliseconds since the Unix epoch. The time
/// of day may be shortened or omitted, and a fraction of a second is truncated to milliseconds.
///
/// Returns `None` if the text is malformed, or if the date does not exist or is before 1970.
pub fn parse(text: &str) -> Option<u64> {
    let text = text.strip_suffix('Z').unwrap_or(text);
    let (date, time) = text.split_once(['T', ' ']).unwrap_or((text, ""));
    let (year, month_and_day) = date.split_once('-')?;
    let [month, day] = parse_numbers(month_and_day, '-')?[..] else { return None };
    let date = Date::from_calendar_date(year.parse().ok()?, Month::try_from(month).ok()?, day);
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let time = match parse_numbers(if time.is_empty() { "0:0" } else { time }, ':')?[..] {
        [hour, minute] => date.ok()?.with_hms(hour, minute, 0),
        [hour, minute, second] => date.ok()?.with_hms(hour, minute, second),
        _ => return None,
    };
    if fraction.is_empty() || !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let millis: u64 = format!("{fraction:0<3.3}").parse().ok()?;
    Some(u64::try_from(time.ok()?.as_utc().unix_timestamp()).ok()? * 1000 + millis)
}

fn parse_numbers(text: &str, separator: char) -> Option<Vec<u8>> {
    text.split(separator).map(|part| part.parse().ok()).collect()
}
