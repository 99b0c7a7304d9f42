//! Scripts run with the caller's ACL permissions, and a follower that applies the log entry reaches
//! the same decisions.

use quoris_engine::{Args, Engine, Interests, Run, Seeds, Settings, Stamp};
use quoris_resp::{Protocol, Writer, encode_command, split_words};
use quoris_script::LuaHost;

/// The internal command that sets the ACL user of the following scripts: `al`, with two selectors.
/// Without arguments, `quoris.user` lifts the restrictions.
const LIMITED_USER: &str =
    r#"quoris.user al "~a* %R~r* &news -@all +get +set +publish" "~b -@all +incr""#;

fn engine() -> Engine {
    let mut engine = Engine::new(Settings::default(), Seeds { hash: [7; 16] });
    engine.set_script_host(Box::new(LuaHost::new()));
    engine
}

/// Applies the lines as one log entry on a leader and on a follower, compares their digests, and
/// returns the last reply.
fn apply_entry(lines: &[&str]) -> String {
    let (mut leader, mut follower) = (engine(), engine());
    let (mut payload, mut output) = (Vec::new(), Vec::new());
    let mut applier = leader.begin_entry(Stamp::default(), Interests::default());
    for line in lines {
        let (mut spans, mut bytes) = (Vec::new(), Vec::new());
        split_words(line.as_bytes(), &mut spans, &mut bytes)
            .expect("the line should have balanced quotes");
        encode_command(&mut payload, spans.iter().map(|span| span.of(&bytes)));
        let args = Args::new(&bytes, &spans);
        let command = applier.engine().resolve(&args).expect("the engine should know the command");
        assert!(matches!(command.run, Run::Write(_)), "{line}");
        output.clear();
        let _ = applier.run(0, command, args, &mut Writer::new(&mut output, Protocol::Resp2));
    }
    applier.finish();
    let mut applier = follower.begin_entry(Stamp::default(), Interests::default());
    applier.run_payload(&payload).expect("the payload should hold only known commands");
    applier.finish();
    assert_eq!(leader.digest(), follower.digest(), "{lines:?}");
    String::from_utf8(output).expect("the reply is UTF-8")
}

#[test]
fn script_is_limited_to_caller_permissions() {
    let denied = |reason: &str| format!("-ERR ACL failure in script: {reason}");
    for (script, expected) in [
        ("return redis.call('set', 'a', 1)", "+OK\r\n".to_owned()),
        ("return redis.call('incr', 'b')", ":1\r\n".to_owned()),
        ("return redis.pcall('get', 'r')", "$-1\r\n".to_owned()),
        ("return redis.pcall('set', 'r', 1)", denied("No permissions to access a key\r\n")),
        (
            "return redis.pcall('del', 'a')",
            denied("User al has no permissions to run the 'del' command\r\n"),
        ),
        ("return redis.acl_check_cmd('get', 'a')", ":1\r\n".to_owned()),
        ("return redis.acl_check_cmd('get', 'b')", "$-1\r\n".to_owned()),
        ("return redis.acl_check_cmd('incr', 'a')", "$-1\r\n".to_owned()),
    ] {
        let eval = format!("EVAL \"{script}\" 0");
        assert_eq!(apply_entry(&[LIMITED_USER, &eval]), expected, "{script}");
    }
}

#[test]
fn permissions_end_at_next_user_command() {
    let del = "EVAL \"return redis.pcall('del', 'a')\" 0";
    assert_eq!(apply_entry(&[LIMITED_USER, "quoris.user", del]), ":0\r\n");
    assert_eq!(apply_entry(&[del]), ":0\r\n");
    assert!(
        apply_entry(&[LIMITED_USER, "quoris.user", LIMITED_USER, del])
            .starts_with("-ERR ACL failure")
    );
}
