//! Parses times. They are UTC unless an offset is given, because nodes may be in
//! different time zones.

use std::str::FromStr;

use quoris_storage::utc::{DAY_MS, parse};

use super::ArgError;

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
    type Err = ArgError;

    /// Accepts `90s`, `15m`, `2h`, `7d`, or a timestamp as printed, whose time of day may be
    /// shortened or omitted. A time of day may be followed by an RFC 3339 offset such as `+02:00`.
    fn from_str(text: &str) -> Result<Self, ArgError> {
        let parsed =
            parse_duration_ms(text).map(Self::Ago).or_else(|| parse_timestamp(text).map(Self::At));
        parsed.ok_or(ArgError::Expected(
            "a duration such as 90s, 15m, 2h or 7d, or a valid time such as \
             2026-01-31T12:30 (UTC) or 2026-01-31T14:30+02:00",
        ))
    }
}

/// Returns milliseconds since the Unix epoch.
fn parse_timestamp(text: &str) -> Option<u64> {
    // RFC 3339 allows a lowercase `t` and `z`.
    let text = text.to_ascii_uppercase();
    // A sign that follows the time of day starts the offset.
    let sign_index = text.rfind(['+', '-']).filter(|index| text[..*index].contains(':'));
    let Some(sign_index) = sign_index else { return parse(&text) };
    let (local, offset) = text.split_at(sign_index);
    if local.ends_with('Z') {
        return None;
    }
    let two_digits = |digits: &str| {
        let is_valid = digits.len() == 2 && digits.bytes().all(|byte| byte.is_ascii_digit());
        digits.parse::<u64>().ok().filter(|_| is_valid)
    };
    let (hours, minutes) = offset[1..].split_once(':')?;
    let hours = two_digits(hours).filter(|hours| *hours < 24)?;
    let minutes = two_digits(minutes).filter(|minutes| *minutes < 60)?;
    let (local_ms, offset_ms) = (parse(local)?, (hours * 60 + minutes) * 60_000);
    if offset.starts_with('+') {
        local_ms.checked_sub(offset_ms)
    } else {
        Some(local_ms + offset_ms)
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
    use quoris_storage::utc::format;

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
    fn offset_is_converted_to_utc() {
        for (text, utc) in [
            ("2026-12-26T04:00:00+02:00", "2026-12-26T02:00:00.000Z"),
            ("2026-12-31T23:00:00.25-05:30", "2027-01-01T04:30:00.250Z"),
            ("2026-03-01 00:15+00:45", "2026-02-28T23:30:00.000Z"),
            ("2026-12-26T04:00:00-00:00", "2026-12-26T04:00:00.000Z"),
            ("2026-12-26t04:00:00z", "2026-12-26T04:00:00.000Z"),
        ] {
            let spec: TimeSpec = text.parse().expect(text);
            assert_eq!(format(spec.unix_ms(0)), utc, "{text}");
        }
    }

    #[test]
    fn invalid_offset_is_rejected() {
        for offset in
            ["+", "+02", "+0200", "+2:00", "+24:00", "-02:60", "Z+02:00", "+02:00Z", "+ü:00"]
        {
            let text = format!("2026-12-26T04:00:00{offset}");
            assert!(text.parse::<TimeSpec>().is_err(), "{text}");
        }
        for text in ["2026-12-26+02:00", "2026-12-26-02:00", "1970-01-01T00:00+00:01"] {
            assert!(text.parse::<TimeSpec>().is_err(), "{text}");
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
