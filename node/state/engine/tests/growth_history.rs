//! A collection that grew incrementally behaves the same as one restored from a snapshot.

use crate::support::session::Session;

/// Adds one distinct element for each number, using `command`.
fn grow(session: &mut Session, command: &str, key: &str, numbers: std::ops::Range<usize>) {
    let elements: Vec<String> = numbers.map(|n| format!("{:x}", n * 7919)).collect();
    for batch in elements.chunks(500) {
        let mut args = vec![command.as_bytes(), key.as_bytes()];
        for element in batch {
            match command {
                "ZADD" => args.extend([&b"1"[..], element.as_bytes()]),
                "HSET" => args.extend([element.as_bytes(), element.as_bytes()]),
                _ => args.push(element.as_bytes()),
            }
        }
        session.call(&args);
    }
}

/// Returns replies that expose element order and random choices.
fn observable_replies(session: &mut Session) -> Vec<String> {
    [
        "HSCAN hash 0 COUNT 100",
        "HRANDFIELD hash 20",
        "HRANDFIELD hash -20",
        "SSCAN set 0 COUNT 100",
        "SRANDMEMBER set 20",
        "SPOP set 20",
        "ZSCAN zset 0 COUNT 100",
        "ZRANDMEMBER zset 20",
        "ZRANGE zset 20000 20020",
        "LRANGE list 30000 30020",
    ]
    .iter()
    .map(|line| session.run_line(line, false))
    .collect()
}

#[test]
fn growth_history_is_not_observable() {
    let mut grown = Session::new(5);
    let mut restored = Session::new(5);
    for (from, to) in [(0, 33_000), (33_000, 36_000), (36_000, 80_000)] {
        for session in [&mut grown, &mut restored] {
            for (command, key) in
                [("HSET", "hash"), ("SADD", "set"), ("ZADD", "zset"), ("RPUSH", "list")]
            {
                grow(session, command, key, from..to);
            }
            for n in (from..to).step_by(5) {
                let element = format!("{:x}", n * 7919);
                session.run_line(&format!("HDEL hash {element}"), false);
                session.run_line(&format!("SREM set {element}"), false);
                session.run_line(&format!("ZREM zset {element}"), false);
            }
        }
        restored.restart();
        assert_eq!(
            observable_replies(&mut grown),
            observable_replies(&mut restored),
            "at {to} elements"
        );
        assert_eq!(grown.engine.digest(), restored.engine.digest(), "at {to} elements");
    }
}

/// The result is unspecified, but must be the same on all replicas.
#[test]
fn lexicographic_range_over_different_scores_does_not_depend_on_history() {
    let mut sessions = [Session::new(5), Session::new(5)];
    for session in &mut sessions {
        for n in 0..5000 {
            session.run_line(&format!("ZADD zset {} {:x}", n * 31 % 997, n * 7919), false);
        }
    }
    sessions[1].restart();
    for bound in 1..16 {
        let line = format!("ZREMRANGEBYLEX zset [{bound:x} [{bound:x}8");
        let [grown, restored] = sessions.each_mut().map(|session| session.run_line(&line, false));
        assert_eq!(grown, restored, "{line}");
    }
    assert_eq!(sessions[0].engine.digest(), sessions[1].engine.digest());
}
