//! Tests of the expression language.

use super::expression::{Expression, Scope};
use super::*;
use crate::error::invalid;

/// The properties `n`, `s` and `missing`, and the parameter `p`.
struct TestScope;

impl Scope for TestScope {
    fn property(&mut self, name: &[u8]) -> Result<usize> {
        let position = ["n", "s", "missing"].iter().position(|known| known.as_bytes() == name);
        position.ok_or_else(|| invalid!("unknown"))
    }

    fn parameter(&mut self, name: &[u8]) -> Option<Value> {
        (name == b"p").then(|| Value::text("5"))
    }

    fn matched_terms(&mut self) -> Result<usize> {
        Err(invalid!("no query"))
    }
}

fn show(value: &Value) -> String {
    match value {
        Value::List(items) => format!("[{}]", items.iter().map(show).collect::<Vec<_>>().join("|")),
        _ => value.to_text().map_or("null".into(), |text| String::from_utf8_lossy(&text).into()),
    }
}

fn evaluate(text: &str) -> String {
    let row = [Value::Number(7.0), Value::text("Hello"), Value::Missing];
    let mut checkpoint = |_| Ok(());
    Expression::parse(text.as_bytes(), &mut TestScope)
        .and_then(|expression| expression.evaluate(&row, &mut Work::new(&mut checkpoint, 1 << 20)))
        .map_or_else(|error| format!("error: {error}"), |value| show(&value))
}

#[test]
fn expressions_have_the_documented_values() {
    let cases = [
        ("1 + 2 * 3 - 4 / 8", "6.5"),
        ("10 - 3 - 2", "5"),
        ("2 ^ 3 ^ 2", "512"),
        ("3 * 2 ^ 2 % 5", "2"),
        ("@n-1", "6"),
        ("-@n + +1e1 + 2.5e-1", "3.25"),
        ("$p * 2", "10"),
        ("1 / 0", "nan"),
        ("-inf", "-inf"),
        ("1 / 3", "0.333333333333"),
        ("1 || 0 && 0", "1"),
        ("!@n == 1", "1"),
        ("!0 && 0", "0"),
        ("'10' < '9'", "1"),
        ("'10' < 9", "0"),
        ("@s == 0", "0"),
        ("@s != NULL", "1"),
        (r#"'it\'s' == "it's""#, "1"),
        ("exists(@missing) && @missing > 1", "0"),
        ("case(exists(@missing), @missing, 'none')", "none"),
        ("floor(log2(@n)) + ceil(sqrt(abs(-10))) + log(exp(1))", "7"),
        ("abs(@s)", "nan"),
        ("UPPER('é') == 'É' && lower(@s) == 'hello'", "1"),
        ("upper(1)", "null"),
        ("startswith(@s, 'He') + strlen(@s)", "6"),
        ("contains('aaa', 'aa')", "2"),
        ("contains(@s, '')", "6"),
        ("substr(@s, -4, -1)", "ell"),
        ("substr(@s, -9, 2)", ""),
        ("substr(@s, 9, 1e30)", ""),
        ("format('%s: %s%%', @s, @n)", "Hello: 7%"),
        ("split(' a, b ,,c')", "[a|b|c]"),
        ("split('-a-;b:c', ';:', '-')", "[a|b|c]"),
        ("to_number('1.5') + strlen(to_str(100))", "4.5"),
        ("timefmt(1709210096)", "2024-02-29T12:34:56Z"),
        ("timefmt(1709210096, '%a %e %B %y %I%p %j %V %%')", "Thu 29 February 24 12PM 060 09 %"),
        ("timefmt(inf)", "null"),
        ("parsetime('2024-02-29T12:34:56Z', '%FT%TZ')", "1709210096"),
        ("parsetime('thu, 29 Feb 24 1:34 pm +01:00', '%a, %d %b %y %I:%M %p %z')", "1709210040"),
        ("parsetime('2024-13-01', '%F')", "null"),
        ("timefmt(month(1709210096))", "2024-02-01T00:00:00Z"),
        ("format('%s %s %s', day(90061), hour(90061), minute(90061))", "86400 90000 90060"),
        ("format('%s %s', dayofweek(1709210096), dayofmonth(1709210096))", "4 29"),
        ("format('%s %s %s', dayofyear(3e6), monthofyear(3e6), year(3e6))", "34 1 1970"),
        ("day(-1)", "null"),
        ("geodistance('13.361389,38.115556', 15.087269, 37.502669)", "166274.26"),
        ("geodistance(13.361389, 38.115556, '15.087269,37.502669')", "166274.26"),
        ("geodistance(@s, '1,1')", "nan"),
    ];
    for (expression, expected) in cases {
        assert_eq!(evaluate(expression), expected, "{expression}");
    }
}

#[test]
fn invalid_expressions_fail() {
    let cases = [
        ("", "Syntax error at offset 0"),
        ("1 +", "Syntax error at offset 3"),
        ("(1", "Syntax error"),
        ("1 2", "Syntax error at offset 2 near '2'"),
        ("'a", "Syntax error"),
        ("abs(1,)", "Syntax error"),
        ("n", "Unknown symbol 'n'"),
        ("concat(1)", "Unknown function name 'concat'"),
        ("case(1, 2)", "Invalid number of arguments"),
        ("$q", "No such parameter `q`"),
        ("@s + 1", "Invalid numeric value"),
        ("@s < 1", "Error converting string"),
        ("strlen(1)", "Invalid type for argument 0"),
        ("format('%d', 1)", "Unknown format specifier"),
        ("@missing", "Could not find the value"),
        (&"(".repeat(10_000), "The expression is nested too deeply"),
        (&"2^".repeat(10_000), "The expression is nested too deeply"),
    ];
    for (expression, expected) in cases {
        let result = evaluate(expression);
        assert!(result.starts_with(&format!("error: {expected}")), "{expression}: {result}");
    }
    assert_eq!(evaluate(&("1+".repeat(100_000) + "0")), "100000", "a chain is not nested");
}
