//! Parses and formats times. They are always UTC, because nodes may be in different time zones.

use std::str::FromStr;

pub use quoris_storage::utc::format;
use quoris_storage::utc::{DAY_MS, parse};

/// A point in time given on the command line, relative or absolute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeSpec {
    /// This many milliseconds before now.
    Ago(u64),
    /// Milliseconds since the Unix epoch.
    At(u64),
}

impl TimeSpec {
    /// In milliseconds since the Unix epoch.
    pub fn unix_ms(self, now_ms: u64) -> u64 {
        match self {
            Self::Ago(ms) => now_ms.saturating_sub(ms),
            Self::At(ms) => ms,
        }
    }
}

impl FromStr for TimeSpec {
    type Err = String;

    /// Accepts `90s`, `15m`, `2h`, `7d`, or a timestamp as printed, whose time of day may be
    /// shortened or omitted.
    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = parse_duration_ms(text).map(Self::Ago).or_else(|| parse(text).map(Self::At));
        parsed.ok_or_else(|| {
            "expected a duration such as 90s, 15m, 2h or 7d, or a valid UTC time such as \
         2026-01-31T12:30"
                .into()
        })
    }
}

fn parse_duration_ms(text: &str) -> Option<u64> {
    let (unit_index, unit) = text.char_indices().next_back()?;
    let unit_ms = match unit {
        's' => 1000,
        'm' => 60 * 1000,
        'h' => 60 * 60 * 1000,
        'd' => DAY_MS,
        _ => return None,
    };
    text[..unit_index].parse::<u64>().ok()?.checked_mul(unit_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatted_time_parses_back() {
        let table = [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_709_251_199_999, "2024-02-29T23:59:59.999Z"),
            (1_709_251_200_000, "2024-03-01T00:00:00.000Z"),
            (1_798_761_599_001, "2026-12-31T23:59:59.001Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ];
        for (unix_ms, text) in table {
            assert_eq!(format(unix_ms), text);
            assert_eq!(text.parse(), Ok(TimeSpec::At(unix_ms)), "{text}");
        }
        for day in 0..150_000 {
            let unix_ms = day * DAY_MS + day;
            assert_eq!(parse(&format(unix_ms)), Some(unix_ms));
        }
    }

    #[test]
    fn time_after_the_year_9999_is_formatted_as_a_number() {
        assert_eq!(format(u64::MAX), "18446744073709551615 ms after the Unix epoch");
    }

    #[test]
    fn fraction_of_a_second_is_decimal() {
        for (fraction, ms) in [("5", 500), ("05", 50), ("005", 5), ("25Z", 250), ("123999", 123)] {
            let text = format!("1970-01-01T00:00:00.{fraction}");
            assert_eq!(text.parse(), Ok(TimeSpec::At(ms)), "{text}");
        }
    }

    #[test]
    fn nonexistent_dates_are_rejected() {
        for text in ["2026-02-31", "2026-02-29T12:00", "2100-02-29", "2026-04-31", "2026-01-00"] {
            assert!(text.parse::<TimeSpec>().is_err(), "{text}");
        }
    }

    #[test]
    fn partial_timestamps_and_durations_are_parsed() {
        assert_eq!("1970-01-02".parse(), Ok(TimeSpec::At(DAY_MS)));
        assert_eq!("1970-01-02 00:01".parse(), Ok(TimeSpec::At(DAY_MS + 60_000)));
        assert_eq!("1970-1-2T0:1:2".parse(), Ok(TimeSpec::At(DAY_MS + 62_000)));
        assert_eq!("90s".parse(), Ok(TimeSpec::Ago(90_000)));
        assert_eq!("2h".parse::<TimeSpec>().map(|since| since.unix_ms(7_200_001)), Ok(1));
        for text in [
            "",
            "m",
            "-1m",
            "5",
            "1970-13-01",
            "1970-01-01T24:00",
            "1970-01-01T12",
            "1-1-1",
            "99999999999999999999d",
            "1970-01-01T00:00:00.",
            "1970-01-01T00:00:00.123x",
            "ü",
            "1969-12-31",
        ] {
            assert!(text.parse::<TimeSpec>().is_err(), "{text}");
        }
    }
}
