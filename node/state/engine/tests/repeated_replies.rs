//! Commands that can return an element repeatedly must not let a small request exhaust memory.

use quoris_engine::{Engine, Seeds, Settings};

use crate::support::reply::Reply;
use crate::support::session::Session;

/// Returns a session whose maximum string length, and thus the limit on repetitive replies, is 1000
/// bytes.
fn limited_session() -> Session {
    let mut session = Session::new(1);
    let settings = Settings { string_bytes_max: 1000, ..Settings::default() };
    session.engine = Engine::new(settings, Seeds { hash: [1; 16] });
    session
}

#[test]
fn repetitions_are_limited_in_number_and_in_bytes() {
    let mut session = limited_session();
    let long = [b'x'; 100];
    session.call(&[b"SADD", b"set", &long]);
    session.call(&[b"HSET", b"hash", b"field", &long]);
    session.call(&[b"ZADD", b"zset", b"1", &long]);
    let rejected = Reply::Error("ERR value is out of range".into());
    for request in [
        &[&b"SRANDMEMBER"[..], b"set", b"-10"][..],
        &[b"SRANDMEMBER", b"set", b"-16777217"],
        &[b"HRANDFIELD", b"hash", b"-10", b"WITHVALUES"],
        &[b"HRANDFIELD", b"hash", b"-100"],
        &[b"HRANDFIELD", b"hash", b"-16777217"],
        &[b"ZRANDMEMBER", b"zset", b"-10"],
        &[b"ZRANDMEMBER", b"zset", b"-9", b"WITHSCORES"],
        &[b"ZRANDMEMBER", b"zset", b"-16777216"],
    ] {
        assert_eq!(session.call(request), rejected, "{request:?}");
    }
    for request in [
        &[&b"SRANDMEMBER"[..], b"set", b"-9"][..],
        &[b"HRANDFIELD", b"hash", b"-9"],
        &[b"ZRANDMEMBER", b"zset", b"-9"],
        &[b"SRANDMEMBER", b"set", b"9223372036854775807"],
    ] {
        assert!(matches!(session.call(request), Reply::Array(_)), "{request:?}");
    }
}

/// The limit applies only to repetition. Distinct elements are returned regardless of size.
#[test]
fn distinct_elements_are_not_limited() {
    let mut session = limited_session();
    for n in 0..50 {
        let member = format!("{n:0100}").into_bytes();
        session.call(&[b"SADD", b"set", &member]);
        session.call(&[b"HSET", b"hash", &member, &member]);
    }
    for request in [&[&b"SRANDMEMBER"[..], b"set", b"49"], &[b"HRANDFIELD", b"hash", b"49"]] {
        let Reply::Array(members) = session.call(request) else { panic!("{request:?}") };
        assert_eq!(members.len(), 49);
    }
}

/// A short argument can refer to a large value, so repeating it amplifies the reply.
#[test]
fn repeated_arguments_are_limited() {
    let mut session = limited_session();
    let long = [b'x'; 100];
    session.call(&[b"SET", b"key", &long]);
    session.call(&[b"HSET", b"hash", b"field", &long]);
    session.call(&[b"XADD", b"stream", b"1-1", b"field", &long]);
    let repeat = |head: &[&'static [u8]], arg: &'static [u8], times: usize| -> Vec<&'static [u8]> {
        head.iter().copied().chain(std::iter::repeat_n(arg, times)).collect()
    };
    let xread = |times: usize| -> Vec<&'static [u8]> {
        let mut args = repeat(&[b"XREAD", b"STREAMS"], b"stream", times);
        args.extend(std::iter::repeat_n(&b"0"[..], times));
        args
    };
    let rejected = Reply::Error("ERR value is out of range".into());
    for request in
        [repeat(&[b"MGET"], b"key", 10), repeat(&[b"HMGET", b"hash"], b"field", 10), xread(10)]
    {
        assert_eq!(session.call(&request), rejected, "{request:?}");
    }
    for request in
        [repeat(&[b"MGET"], b"key", 9), repeat(&[b"HMGET", b"hash"], b"field", 9), xread(5)]
    {
        assert!(matches!(session.call(&request), Reply::Array(_)), "{request:?}");
    }
    // Distinct keys are not limited.
    let names: Vec<String> = (0..50).map(|n| format!("key{n}")).collect();
    for name in &names {
        session.call(&[b"SET", name.as_bytes(), &long]);
    }
    let mget: Vec<&[u8]> =
        [&b"MGET"[..]].into_iter().chain(names.iter().map(String::as_bytes)).collect();
    assert!(matches!(session.call(&mget), Reply::Array(values) if values.len() == 50));
}
