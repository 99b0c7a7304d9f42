//! Formats and parses UTC timestamps.

/// Milliseconds of a day.
pub const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// Days of 400 years: the calendar repeats itself after them.
const ERA_DAYS: u64 = 146_097;
/// From the 1st of March of the year 0 to the Unix epoch.
const EPOCH_DAYS: u64 = 719_468;

/// `2026-01-31T12:30:00.250Z`
pub fn format(unix_ms: u64) -> String {
    let (days, ms) = (unix_ms / DAY_MS + EPOCH_DAYS, unix_ms % DAY_MS);
    let (era, day_of_era) = (days / ERA_DAYS, days % ERA_DAYS);
    let leap_days = day_of_era / 1460 - day_of_era / 36_524 + day_of_era / 146_096;
    let year_of_era = (day_of_era - leap_days) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = (month_from_march + 2) % 12 + 1;
    let year = era * 400 + year_of_era + u64::from(month <= 2);
    let (hour, minute) = (ms / 3_600_000, ms / 60_000 % 60);
    let (second, ms) = (ms / 1000 % 60, ms % 1000);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z")
}

/// Parses a timestamp as written by [`format()`] into milliseconds since the Unix epoch. The time
/// of day may be shortened or omitted.
pub fn parse(text: &str) -> Option<u64> {
    let text = text.strip_suffix('Z').unwrap_or(text);
    let (date, time) = text.split_once(['T', ' ']).unwrap_or((text, ""));
    let date: Vec<u64> = numbers(date, '-')?;
    let &[year, month @ 1..=12, day @ 1..=31] = &date[..] else { return None };
    let (seconds, millis) = time.split_once('.').unwrap_or((time, "0"));
    let time = if seconds.is_empty() { Vec::new() } else { numbers(seconds, ':')? };
    let part = |at: usize| time.get(at).copied().unwrap_or(0);
    let (hour, minute, second) = (part(0), part(1), part(2));
    let is_time = time.len() != 1 && time.len() <= 3 && hour < 24 && minute < 60 && second < 60;
    let millis = millis.parse::<u64>().ok().filter(|millis| *millis < 1000)?;
    if !is_time || !(1970..10_000).contains(&year) {
        return None;
    }
    let seconds = (hour * 60 + minute) * 60 + second;
    Some(days(year, month, day) * DAY_MS + seconds * 1000 + millis)
}

fn numbers(text: &str, separator: char) -> Option<Vec<u64>> {
    text.split(separator).map(|part| part.parse().ok()).collect()
}

/// Days from the Unix epoch. Years are taken to begin in March, so that a leap day is their last.
fn days(year: u64, month: u64, day: u64) -> u64 {
    let year = year - u64::from(month <= 2);
    let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    year * 365 + year / 4 - year / 100 + year / 400 + day_of_year - EPOCH_DAYS
}
