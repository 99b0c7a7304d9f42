//! Scripts run with the caller's ACL permissions.

use std::rc::Rc;

use quoris_engine::acl::{CommandCatalog, Permissions};
use quoris_engine::commands;
use quoris_engine::scripting::Caller;

use crate::support::reply::Reply;
use crate::support::session::Session;

/// Returns a session whose scripts run as `al`, a user with two selectors.
fn limited_session() -> Session {
    let catalog = CommandCatalog::new(commands::all().map(|it| (it, false)));
    let mut permissions = Permissions::new(false);
    for rule in ["~a*", "%R~r*", "+get", "+set", "(~b +incr)"] {
        permissions.apply_rule(rule.as_bytes(), &catalog, false).expect("the rule is valid");
    }
    let caller = Caller { name: b"al".to_vec(), permissions: Rc::new(permissions) };
    Session { caller: Some(Rc::new(caller)), ..Session::new(7) }
}

#[test]
fn script_is_limited_to_caller_permissions() {
    let denied = |reason: &str| Reply::Error(format!("ERR ACL failure in script: {reason}"));
    for (script, expected) in [
        ("return redis.call('set', 'a', 1)", Reply::Simple("OK".into())),
        ("return redis.call('incr', 'b')", Reply::Integer(1)),
        ("return redis.pcall('get', 'r')", Reply::Null),
        ("return redis.pcall('set', 'r', 1)", denied("No permissions to access a key")),
        (
            "return redis.pcall('del', 'a')",
            denied("User al has no permissions to run the 'del' command"),
        ),
        ("return redis.acl_check_cmd('get', 'a')", Reply::Integer(1)),
        ("return redis.acl_check_cmd('get', 'b')", Reply::Null),
        ("return redis.acl_check_cmd('incr', 'a')", Reply::Null),
    ] {
        assert_eq!(
            limited_session().call(&[b"EVAL", script.as_bytes(), b"0"]),
            expected,
            "{script}"
        );
    }
}
