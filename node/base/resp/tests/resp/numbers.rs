//! Tests of floating-point parsing and formatting, against fixed tables and a real Redis.

use crate::common::{Redis, exchange, parse_replies};
use proptest::prelude::*;
use quoris_resp::{Reply, encode_command, format_double, parse_double};

/// Each group of rows covers one formatting rule of `d2string` in Redis 7.2.
#[test]
fn format_double_matches_redis() {
    for (value, expected) in [
        (f64::NAN, "nan"),
        (f64::INFINITY, "inf"),
        (f64::NEG_INFINITY, "-inf"),
        (0.0, "0"),
        (-0.0, "-0"),
        (1.0, "1"),
        (-17.0, "-17"),
        // Integers up to 2^62 are printed in full.
        (9_007_199_254_740_993.0, "9007199254740992"),
        (1e17, "100000000000000000"),
        (4_611_686_018_427_387_904.0, "4611686018427387904"),
        (-4_611_686_018_427_387_904.0, "-4611686018427387904"),
        // Larger values avoid the exponent if at most seven zeros follow the shortest digits.
        (4_611_686_018_427_388_928.0, "4611686018427389000"),
        (1.234_567_890_123_456_7e19, "12345678901234567000"),
        (1.234_567_890_123_456_7e23, "123456789012345670000000"),
        (1.234_567_890_123_456_8e24, "1.2345678901234568e+24"),
        (1e19, "1e+19"),
        (1e21, "1e+21"),
        (-1.5e22, "-1.5e+22"),
        (1e100, "1e+100"),
        (f64::MAX, "1.7976931348623157e+308"),
        // Fractions avoid the exponent if they have at most six decimals, or if the exponent is
        // above -4.
        (0.1, "0.1"),
        (3.25, "3.25"),
        (-0.1, "-0.1"),
        (0.000_001, "0.000001"),
        (0.000_012, "0.000012"),
        (0.000_000_1, "1e-7"),
        (0.000_001_2, "1.2e-6"),
        (0.000_123_456_7, "1.234567e-4"),
        (0.001_234_567, "0.001234567"),
        (0.012_345_678_901, "0.012345678901"),
        (123.456_789_012_345, "123.456789012345"),
        (12_345.678_901_234_567, "1.2345678901234567e+4"),
        (1_234.567_890_123_456_7, "1234.5678901234567"),
        (0.1 + 0.2, "0.30000000000000004"),
        (5e-324, "5e-324"),
        (2.225_073_858_507_201_4e-308, "2.2250738585072014e-308"),
    ] {
        assert_eq!(format_double(value), expected, "{value:e}");
    }
}

/// Inputs at the edges of `strtod`'s grammar and range, with their expected values.
const DOUBLES: &[(&str, Option<f64>)] = &[
    ("0", Some(0.0)),
    ("-0", Some(-0.0)),
    ("+5", Some(5.0)),
    ("1.5", Some(1.5)),
    (".5", Some(0.5)),
    ("5.", Some(5.0)),
    ("-1e5", Some(-1e5)),
    ("1E+5", Some(1e5)),
    ("007", Some(7.0)),
    ("inf", Some(f64::INFINITY)),
    ("+inf", Some(f64::INFINITY)),
    ("-inf", Some(f64::NEG_INFINITY)),
    ("Infinity", Some(f64::INFINITY)),
    ("-INFINITY", Some(f64::NEG_INFINITY)),
    ("0x10", Some(16.0)),
    ("0X1P4", Some(16.0)),
    ("-0x1.8p1", Some(-3.0)),
    ("0x.8", Some(0.5)),
    ("0x1.p1", Some(2.0)),
    ("0x0p0", Some(0.0)),
    ("0x1.fffffffffffff7p0", Some(1.999_999_999_999_999_8)),
    ("0x1.fffffffffffff8p0", Some(2.0)),
    ("0x1.00000000000008p0", Some(1.0)),
    ("0x1.000000000000080000000000000000000000001p0", Some(1.000_000_000_000_000_2)),
    ("0x1.fffffffffffffp1023", Some(f64::MAX)),
    ("0x1.fffffffffffff8p1023", None),
    ("0x1p-1074", Some(5e-324)),
    ("0x1.8p-1075", Some(5e-324)),
    ("0x1p-1075", None),
    ("0x1p1024", None),
    ("0x1p999999999999999999999", None),
    ("5e-324", Some(5e-324)),
    ("2e-324", None),
    ("1e-400", None),
    ("0e-400", Some(0.0)),
    ("0e999999999999999999999", Some(0.0)),
    ("1.7976931348623157e308", Some(f64::MAX)),
    ("1.7976931348623159e308", None),
    ("1e400", None),
    ("-1e400", None),
    ("nan", None),
    ("-nan", None),
    ("nan(1)", None),
    ("infi", None),
    ("infinityx", None),
    ("", None),
    ("+", None),
    ("-", None),
    (".", None),
    ("e5", None),
    (".e5", None),
    ("1e", None),
    ("1e+", None),
    ("0x", None),
    ("0x.", None),
    ("0x1p", None),
    ("++5", None),
    ("+-5", None),
    (" 1", None),
    ("1 ", None),
    ("1\n", None),
    ("1_0", None),
    ("1,5", None),
    ("1f", None),
];

#[test]
fn parse_double_matches_strtod() {
    for &(text, expected) in DOUBLES {
        let bits = parse_double(text.as_bytes()).map(f64::to_bits);
        assert_eq!(bits, expected.map(f64::to_bits), "{text:?}");
    }
}

#[test]
fn real_redis_parses_the_same_doubles() {
    let redis = Redis::start(&[]);
    for &(text, expected) in DOUBLES {
        // A sorted set score is stored as a double. GEOADD would round, and INCRBYFLOAT uses a long
        // double.
        let replies = run_commands(
            &redis,
            &[&["ZADD", "k", text, "m"], &["ZSCORE", "k", "m"], &["DEL", "k"]],
        );
        let score = replies[1]
            .as_bytes()
            .map(|score| parse_double(score).expect("the score is a valid double"));
        assert_eq!(score, expected, "{text:?}");
    }
}

fn run_commands(redis: &Redis, commands: &[&[&str]]) -> Vec<Reply> {
    let mut input = Vec::new();
    for command in commands {
        encode_command(&mut input, command.iter().map(|argument| argument.as_bytes()));
    }
    parse_replies(&exchange(redis, &input))
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(2000) })]

    #[test]
    fn formatted_double_round_trips(bits: u64) {
        let value = f64::from_bits(bits);
        prop_assume!(!value.is_nan());
        let parsed = parse_double(format_double(value).as_bytes());
        prop_assert_eq!(parsed.map(f64::to_bits), Some(bits));
    }

    #[test]
    fn hexadecimal_floats_parse_exactly(mantissa in 0_u64..1 << 53, exponent in -1074_i32..=971, negative: bool) {
        let value = mantissa as f64 * 2_f64.powi(exponent / 2) * 2_f64.powi(exponent - exponent / 2);
        let sign = if negative { "-" } else { "" };
        let parsed = parse_double(format!("{sign}0x{mantissa:x}p{exponent}").as_bytes());
        prop_assert_eq!(parsed, Some(if negative { -value } else { value }));
    }

    #[test]
    fn parse_double_never_panics(text in "[-+.0-9a-fA-FxXpPinty]{0,40}") {
        let _ = parse_double(text.as_bytes());
    }
}
