//! Known differences between the engine's replies and those of real servers.
//!
//! Each rule lists its commands and a predicate on the two replies. A difference that is specific
//! to Quoris must be declared in the `redis_difference` field of the command's spec, from which the
//! command reference is generated. A test enforces this.

use super::compare::eq_ignore_case;
use super::grammar::Request;
use super::scripted::unwrap_script;
use crate::support::reply::Reply;
use crate::support::server::Product;

/// The cause of a difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Redis 7.2 or later behaves like Quoris, but 7.0 does not.
    ChangedAfterRedis70,
    /// Specific to Quoris and declared in the command's spec.
    Declared,
    /// Valkey differs from Redis, and Quoris follows Redis.
    Valkey,
    /// Unspecified in Redis: depends on its hash table or compiler.
    Unspecified,
    /// A bug in Redis 8.8 that Valkey shares.
    UpstreamBug,
}

impl Cause {
    fn applies_to(self, product: Product) -> bool {
        match self {
            Cause::ChangedAfterRedis70 => product == Product::Redis7,
            Cause::Declared | Cause::Unspecified => true,
            Cause::Valkey => product == Product::Valkey9,
            Cause::UpstreamBug => product != Product::Redis7,
        }
    }
}

/// One deliberate difference.
pub struct Tolerance {
    pub commands: &'static [&'static str],
    pub cause: Cause,
    /// Given a request, Quoris's reply and the reference server's reply, returns whether the rule
    /// explains the difference.
    pub explains: fn(&Request, &Reply, &Reply) -> bool,
}

/// Pairs of script error texts: Redis's wording and Valkey's.
const VALKEY_WORDING: [[&str; 2]; 8] = [
    ["Lua redis lib command arguments must", "Command arguments must"],
    ["args calling Redis command from script", "args calling command from script"],
    ["Unknown Redis command called from script", "Unknown command called from script"],
    ["This Redis command is not allowed", "This Valkey command is not allowed"],
    ["for this redis lib call", "for this call"],
    ["redis.log() requires", "server.log() requires"],
    ["redis.set_repl() requires", "server.set_repl() requires"],
    ["redis.setresp() requires", "server.setresp() requires"],
];

/// Valkey's unknown-subcommand error and its normalized form.
const UNKNOWN_SUBCOMMAND: [&str; 2] =
    ["unknown subcommand 'abc'. Try OBJECT HELP.", "Unknown command called from script"];

const BLOCKING: &[&str] =
    &["blpop", "brpop", "blmove", "brpoplpush", "blmpop", "bzpopmin", "bzpopmax", "bzmpop"];

pub const ALL: &[Tolerance] = &[
    // 7.2 parses all arguments before it looks up the key.
    Tolerance {
        commands: &["bitcount", "bitpos"],
        cause: Cause::ChangedAfterRedis70,
        explains: |_, quoris, reference| {
            is_error(quoris) && (matches!(reference, Reply::Integer(-1..=0)) || is_error(reference))
        },
    },
    // 7.2 rejects a rank of `i64::MIN`, and Redis 8 such a count.
    Tolerance {
        commands: &["lpos", "lrem"],
        cause: Cause::ChangedAfterRedis70,
        explains: |request, quoris, _| {
            is_error(quoris) && request.iter().any(|arg| arg == b"-9223372036854775808")
        },
    },
    // 7.0 reports an overflowing timeout as negative.
    Tolerance {
        commands: BLOCKING,
        cause: Cause::ChangedAfterRedis70,
        explains: |_, quoris, reference| {
            is_reworded(quoris, reference, ["timeout is negative", "timeout is out of range"])
        },
    },
    // 7.2 allows blocking commands in scripts, where they do not block.
    Tolerance {
        commands: BLOCKING,
        cause: Cause::ChangedAfterRedis70,
        explains: |_, _, reference| matches!(reference, Reply::Error(text) if text == "ERR This Redis command is not allowed from script"),
    },
    Tolerance {
        commands: &["xread", "xreadgroup"],
        cause: Cause::ChangedAfterRedis70,
        explains: |_, _, reference| matches!(reference, Reply::Error(text) if text.ends_with("with BLOCK option from scripts")),
    },
    // 7.2 prints the command name in lowercase.
    Tolerance {
        commands: &["xread", "xreadgroup"],
        cause: Cause::ChangedAfterRedis70,
        explains: |_, quoris, reference| {
            [quoris, reference].iter().all(
                |reply| matches!(reply, Reply::Error(text) if text.starts_with("ERR Unbalanced")),
            )
        },
    },
    // 7.0 reads a stale `errno`.
    Tolerance {
        commands: &["xadd"],
        cause: Cause::ChangedAfterRedis70,
        explains: |_, quoris, reference| {
            let has_text = |reply: &Reply, needle: &str| matches!(reply, Reply::Error(text) if text.contains(needle));
            has_text(quoris, "equal or smaller") && has_text(reference, "too large to be stored")
        },
    },
    // 7.2 rejects a last ID below that of a deleted entry.
    Tolerance {
        commands: &["xsetid"],
        cause: Cause::ChangedAfterRedis70,
        explains: |_, quoris, _| matches!(quoris, Reply::Error(text) if text.ends_with("than current max_deleted_entry_id")),
    },
    // Redis 8.8 added `AGGREGATE COUNT`.
    Tolerance {
        commands: &["zunion", "zunionstore", "zinter", "zinterstore"],
        cause: Cause::ChangedAfterRedis70,
        explains: |request, _, reference| {
            let is_count = |pair: &[Vec<u8>]| {
                eq_ignore_case(&pair[0], "aggregate") && eq_ignore_case(&pair[1], "count")
            };
            is_error(reference) && request.windows(2).any(is_count)
        },
    },
    // 7.2 added `WITHSCORE`.
    Tolerance {
        commands: &["zrank", "zrevrank"],
        cause: Cause::ChangedAfterRedis70,
        explains: |request, _, reference| request.len() > 3 && is_error(reference),
    },
    // Redis 8 is stricter about cursors, weights and a count of `i64::MIN`.
    Tolerance {
        commands: &["scan", "sscan", "hscan", "zscan", "sort", "sort_ro", "lrem"],
        cause: Cause::ChangedAfterRedis70,
        explains: |_, quoris, reference| is_error(quoris) != is_error(reference),
    },
    // Redis 8 does not match expired keys with `TYPE none`.
    Tolerance {
        commands: &["scan"],
        cause: Cause::ChangedAfterRedis70,
        explains: |request, _, _| request.iter().any(|arg| eq_ignore_case(arg, "none")),
    },
    // Redis 8 validates options, cursor and key in a different order.
    Tolerance {
        commands: &["scan", "sscan", "hscan", "zscan"],
        cause: Cause::ChangedAfterRedis70,
        explains: |_, quoris, reference| {
            is_error(quoris)
                && [quoris, reference].into_iter().any(
                    |reply| matches!(reply, Reply::Error(text) if text == "ERR invalid cursor"),
                )
        },
    },
    // Two messages were reworded.
    Tolerance {
        commands: &["xinfo", "xgroup", "object", "script", "function"],
        cause: Cause::ChangedAfterRedis70,
        explains: |_, quoris, reference| {
            is_reworded(quoris, reference, ["Prints this", "Print this"])
        },
    },
    Tolerance {
        commands: &["eval", "eval_ro", "evalsha", "evalsha_ro"],
        cause: Cause::ChangedAfterRedis70,
        explains: |_, quoris, reference| {
            is_reworded(quoris, reference, ["debug level", "log level"])
        },
    },
    // Quoris accepts `start` without `end`.
    Tolerance {
        commands: &["bitcount"],
        cause: Cause::Declared,
        explains: |request, _, reference| request.len() == 3 && is_error(reference),
    },
    // Quoris fails if an argument is repeated and the reply would exceed the maximum string length,
    // which is small in these tests.
    Tolerance {
        commands: &["mget", "hmget"],
        cause: Cause::Declared,
        explains: |request, quoris, _| {
            let is_repeated = (1..request.len()).any(|at| request[..at].contains(&request[at]));
            is_repeated
                && matches!(quoris, Reply::Error(text) if text == "ERR value is out of range")
        },
    },
    // Redis truncates an index into a short list to 32 bits, and negates `i64::MIN`.
    Tolerance {
        commands: &["lset", "lindex", "linsert"],
        cause: Cause::UpstreamBug,
        explains: |request, _, _| {
            let index = |arg: &Vec<u8>| quoris_resp::parse_i64(arg);
            request.iter().filter_map(index).any(|index| i32::try_from(index).is_err())
        },
    },
    // If several functions already exist, the error names an arbitrary one.
    Tolerance {
        commands: &["function"],
        cause: Cause::Unspecified,
        explains: |_, quoris, reference| {
            [quoris, reference].iter().all(|reply| {
                matches!(reply, Reply::Error(text)
                    if text.starts_with("ERR Function ") && text.ends_with(" already exists"))
            })
        },
    },
    // A lexicographic range is unspecified if scores differ. Redis checks the first and last member
    // and may return nothing.
    Tolerance {
        commands: &["zlexcount"],
        cause: Cause::Unspecified,
        explains: |_, _, reference| *reference == Reply::Integer(0),
    },
    // The sign of the NaN from the logarithm of a negative number depends on the compiler.
    Tolerance {
        commands: &["eval", "eval_ro"],
        cause: Cause::Unspecified,
        explains: |_, quoris, reference| {
            quoris.render().replace("-nan", "nan") == reference.render().replace("-nan", "nan")
        },
    },
    // Valkey's errors do not mention Redis, and it words the unknown subcommand error differently.
    Tolerance {
        commands: &["eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro", "function"],
        cause: Cause::Valkey,
        explains: |_, quoris, reference| {
            let reworded = VALKEY_WORDING
                .iter()
                .fold(quoris.render(), |text, [redis, valkey]| text.replace(redis, valkey));
            let [raw, normalized] = UNKNOWN_SUBCOMMAND;
            reworded == reference.render().replace(raw, normalized)
        },
    },
    // Valkey accepts other keywords in place of `FIELDS`, any time value, and repeated options.
    Tolerance {
        commands: &[
            "httl",
            "hpttl",
            "hexpiretime",
            "hpexpiretime",
            "hpersist",
            "hgetdel",
            "hexpire",
            "hpexpire",
            "hexpireat",
            "hpexpireat",
            "hgetex",
            "hsetex",
        ],
        cause: Cause::Valkey,
        explains: |_, quoris, _| is_error(quoris),
    },
    // Valkey treats a negative `LIMIT` offset as zero, and returns other members for a
    // lexicographic range if scores differ.
    Tolerance {
        commands: &[
            "zrange",
            "zrangestore",
            "zrangebyscore",
            "zrevrangebyscore",
            "zrangebylex",
            "zrevrangebylex",
        ],
        cause: Cause::Valkey,
        explains: |request, _, _| {
            let at = request.iter().position(|arg| eq_ignore_case(arg, "limit"));
            at.and_then(|at| request.get(at + 1)).is_some_and(|arg| arg.starts_with(b"-"))
                || request.iter().any(|arg| eq_ignore_case(arg, "bylex"))
        },
    },
    Tolerance {
        commands: &["increx"],
        cause: Cause::Declared,
        // The argument or stored value fits only in a `long double`.
        explains: |request, quoris, reference| {
            let is_rejected =
                matches!(quoris, Reply::Error(text) if text.ends_with("a valid float"));
            let stored_overflows = matches!(reference, Reply::Array(items) if items.first().is_some_and(reply_overflows_f64));
            is_rejected && (stored_overflows || request.iter().any(|arg| text_overflows_f64(arg)))
        },
    },
    Tolerance {
        commands: &["increx"],
        cause: Cause::Declared,
        explains: |_, quoris, reference| match (quoris, reference) {
            (Reply::Array(quoris), Reply::Array(reference)) => {
                // The applied increment has the same absolute error as the sum.
                let sum = quoris.first().and_then(parse_number).unwrap_or_default().abs();
                quoris.iter().zip(reference).all(|(quoris, reference)| {
                    match (parse_number(quoris), parse_number(reference)) {
                        (Some(left), Some(right)) => (left - right).abs() <= sum * 1e-15,
                        _ => quoris == reference,
                    }
                })
            }
            _ => false,
        },
    },
    // Quoris adds exact decimals within the range of a double. Redis rounds to `long double`.
    Tolerance {
        commands: &["incrbyfloat", "hincrbyfloat"],
        cause: Cause::Declared,
        explains: |request, quoris, reference| match (quoris, reference) {
            (Reply::Bulk(quoris), Reply::Bulk(reference)) => approx_eq(quoris, reference),
            // A sum of more than 300 digits is near or beyond the largest double, about 1.8e308.
            (quoris, Reply::Bulk(reference)) => is_error(quoris) && reference.len() > 300,
            // The increment fits only in a `long double`, and the stored value is not a number.
            (quoris, reference) => {
                let addend = request.last().expect("a request is not empty");
                is_error(quoris) && is_error(reference) && text_overflows_f64(addend)
            }
        },
    },
];

fn is_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(_))
}

/// Returns whether the replies are equal after replacing `old` with `new` in the real server's.
fn is_reworded(quoris: &Reply, reference: &Reply, [old, new]: [&str; 2]) -> bool {
    quoris.render() == reference.render().replace(old, new)
}

/// Returns whether the text is a finite number that overflows a double.
fn text_overflows_f64(arg: &[u8]) -> bool {
    let number = std::str::from_utf8(arg).ok().and_then(|arg| arg.parse::<f64>().ok());
    number.is_some_and(f64::is_infinite) && arg.iter().any(u8::is_ascii_digit)
}

fn reply_overflows_f64(reply: &Reply) -> bool {
    match reply {
        Reply::Bulk(text) => text_overflows_f64(text),
        Reply::Double(text) => text_overflows_f64(text.as_bytes()),
        _ => false,
    }
}

/// Parses a bulk string or double reply as a number.
fn parse_number(reply: &Reply) -> Option<f64> {
    match reply {
        Reply::Bulk(text) => std::str::from_utf8(text).ok()?.parse().ok(),
        Reply::Double(text) => text.parse().ok(),
        _ => None,
    }
}

/// Returns whether both are numbers that agree within double precision.
fn approx_eq(quoris: &[u8], reference: &[u8]) -> bool {
    let number = |text: &[u8]| -> Option<f64> { std::str::from_utf8(text).ok()?.parse().ok() };
    match (number(quoris), number(reference)) {
        (Some(quoris), Some(reference)) => (quoris - reference).abs() <= quoris.abs() * 1e-15,
        _ => false,
    }
}

/// Returns whether a difference is expected.
pub fn is_tolerated(
    product: Product,
    request: &Request,
    quoris: &Reply,
    reference: &Reply,
) -> bool {
    // Quoris follows Redis in accepting requests that Valkey rejects.
    if product == Product::Valkey9 && is_error(reference) {
        return true;
    }
    // A scripted request gets the tolerances of both `EVAL` and the wrapped command.
    [request, &unwrap_script(request)].into_iter().any(|request| {
        ALL.iter().any(|rule| {
            rule.cause.applies_to(product)
                && rule.commands.iter().any(|name| eq_ignore_case(&request[0], name))
                && (rule.explains)(request, quoris, reference)
        })
    })
}

#[test]
fn quoris_differences_are_declared_in_specs() {
    let session = crate::support::session::Session::new(1);
    for rule in ALL.iter().filter(|rule| rule.cause == Cause::Declared) {
        for name in rule.commands {
            let (_, command) =
                session.engine.table().find(name.as_bytes()).expect("the command should exist");
            assert!(
                !command.spec.redis_difference.is_empty(),
                "{name} does not declare its difference from Redis"
            );
        }
    }
}
