//! State that persists between calls: the upvalues of a library and the settings of `cjson`.
//!
//! This state is not in snapshots, so the golden scripts cannot test it.

use crate::support::session::Session;

const COUNTER: &str = "#!lua name=counter\n\
    local n = 0 redis.register_function('count', function() n = n + 1 return n end)";

fn call(session: &mut Session, command: &[&str]) -> String {
    let command: Vec<&[u8]> = command.iter().map(|arg| arg.as_bytes()).collect();
    session.call(&command).render().trim_end().to_owned()
}

#[test]
fn library_runs_once_until_it_is_loaded_again() {
    let session = &mut Session::new(7);
    call(session, &["FUNCTION", "LOAD", COUNTER]);
    assert_eq!(call(session, &["FCALL", "count", "0"]), "(integer) 1");
    assert_eq!(call(session, &["FCALL", "count", "0"]), "(integer) 2");
    call(session, &["SCRIPT", "FLUSH"]);
    assert_eq!(call(session, &["FCALL", "count", "0"]), "(integer) 3");
    call(session, &["FUNCTION", "LOAD", "REPLACE", COUNTER]);
    assert_eq!(call(session, &["FCALL", "count", "0"]), "(integer) 1");
    session.restart();
    assert_eq!(call(session, &["FCALL", "count", "0"]), "(integer) 1");
}

#[test]
fn library_state_survives_errors_of_its_functions() {
    let library = format!(
        "{COUNTER} redis.register_function('fail', function() error('no') end) \
         redis.register_function('grow', function() return ('x'):rep(1e9) end)"
    );
    let session = &mut Session::new(7);
    call(session, &["FUNCTION", "LOAD", &library]);
    for (function, count) in [("fail", "(integer) 1"), ("grow", "(integer) 2")] {
        assert!(call(session, &["FCALL", function, "0"]).starts_with("(error)"));
        assert_eq!(call(session, &["FCALL", "count", "0"]), count);
    }
}

#[test]
fn replaced_libraries_are_freed() {
    let library = "#!lua name=large\nlocal data = ('x'):rep(1e6) \
        redis.register_function('used', function() return #data and collectgarbage('count') end)";
    let session = &mut Session::new(7);
    for _ in 0..20 {
        call(session, &["FUNCTION", "LOAD", "REPLACE", library]);
        let reply = call(session, &["FCALL", "used", "0"]);
        let kilobytes: u32 = reply.trim_start_matches("(integer) ").parse().expect("an integer");
        assert!(kilobytes < 5000, "{kilobytes} KiB in use");
    }
}

#[test]
fn cjson_settings_outlive_a_script() {
    let session = &mut Session::new(7);
    let encode = ["EVAL", "return cjson.encode(3.14159)", "0"];
    call(session, &["EVAL", "cjson.encode_number_precision(3)", "0"]);
    assert_eq!(call(session, &encode), "\"3.14\"");
    call(session, &["SCRIPT", "FLUSH"]);
    assert_eq!(call(session, &encode), "\"3.14159\"");
}
