//! ACL users are cluster-wide: a change on any node applies to all.

use std::net::SocketAddr;

use quoris_tests::client::{RespConnection, query, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::program::{self, Program};
use quoris_tests::subprocess::cli;
use quoris_tests::wait;

/// Starts three single-node shards, so that every node is in a different shard.
fn start_cluster() -> Cluster {
    Cluster::start(3, 1, &["--cluster-node-timeout", "2000"])
}

fn login(node: SocketAddr, user: &str, password: &str) -> (RespConnection, String) {
    let mut conn = RespConnection::connect(node).expect("failed to connect");
    let reply = text(&conn.call(&["AUTH", user, password]).expect("the server replies"));
    (conn, reply)
}

fn call(conn: &mut RespConnection, line: &str) -> String {
    let args: Vec<&str> = line.split(' ').collect();
    text(&conn.call(&args).expect("the server replies"))
}

fn expect_ok(node: SocketAddr, line: &str) {
    assert_eq!(text(&query(node, line).expect("the server replies")), "OK", "{line}");
}

#[test]
fn acl_change_applies_to_all_nodes() {
    let cluster = Cluster::start(3, 1, &super::LONG_NODE_TIMEOUT);
    let nodes = cluster.addresses();
    expect_ok(nodes[0], "ACL SETUSER app on >secret ~* +ping +acl|whoami +subscribe &news");
    let mut clients: Vec<RespConnection> = nodes
        .iter()
        .map(|node| {
            // The change is effective everywhere as soon as it is acknowledged.
            let (mut conn, reply) = login(*node, "app", "secret");
            assert_eq!(reply, "OK");
            assert_eq!(call(&mut conn, "ACL WHOAMI"), "app");
            assert!(call(&mut conn, "DBSIZE").starts_with("NOPERM "));
            conn
        })
        .collect();

    // New rules apply to the next command of existing connections.
    expect_ok(nodes[1], "ACL SETUSER app +dbsize -ping");
    for client in &mut clients {
        assert_eq!(call(client, "DBSIZE"), "0");
        assert!(call(client, "PING").starts_with("NOPERM "));
    }
    let listed = nodes.iter().map(|node| query(*node, "ACL LIST").expect("the server replies"));
    let listed: Vec<_> = listed.collect();
    assert!(listed.iter().all(|users| *users == listed[0]), "{listed:?}");

    // A subscriber that loses access to its channel is disconnected.
    call(&mut clients[2], "SUBSCRIBE news");
    expect_ok(nodes[0], "ACL SETUSER app resetchannels");
    assert_eq!(clients[2].read_to_end().expect("the connection is closed"), b"");

    assert_eq!(text(&query(nodes[2], "ACL DELUSER app nobody").expect("the server replies")), "1");
    for client in &mut clients[..2] {
        assert_eq!(
            client.read_to_end().expect("the connection is closed"),
            b"",
            "clients of a deleted user are disconnected"
        );
    }
    for node in nodes {
        assert!(login(node, "app", "secret").1.starts_with("WRONGPASS "));
    }
}

#[test]
fn redis_py_works_as_restricted_user() {
    let cluster = start_cluster();
    let nodes = cluster.addresses();
    let mut command = program::python("tests/clients/users.py");
    command.arg("127.0.0.1").arg(nodes[0].port().to_string());
    let mut program = Program::start(command);
    assert_eq!(program.read_line(), "ready");
    assert_eq!(text(&query(nodes[1], "ACL DELUSER py").expect("the server replies")), "1");
    program.write_line("removed");
    program.assert_success();
}

#[test]
fn restarted_node_catches_up_on_acl_changes() {
    let mut cluster = start_cluster();
    let nodes = cluster.addresses();
    expect_ok(nodes[0], "ACL SETUSER app on >old +@all ~*");
    expect_ok(nodes[1], "ACL SETROLE probe +ping");
    expect_ok(nodes[0], "CONFIG SET requirepass master");
    cluster.nodes[2].kill();
    let (mut admin, reply) = login(nodes[0], "default", "master");
    assert_eq!(reply, "OK");
    assert_eq!(call(&mut admin, "ACL SETUSER app resetpass >new"), "OK");
    assert_eq!(call(&mut admin, "ACL SETUSER other on nopass role=probe"), "OK");
    cluster.nodes[2].restart();
    wait::until("the node has the last change", || {
        (login(nodes[2], "other", "").1 == "OK").then_some(())
    });
    assert!(login(nodes[2], "app", "old").1.starts_with("WRONGPASS "));
    assert_eq!(login(nodes[2], "app", "new").1, "OK");

    // The users survive a restart of all nodes.
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(Node::restart);
    for node in nodes {
        assert!(text(&query(node, "PING").expect("the server replies")).starts_with("NOAUTH "));
        assert_eq!(login(node, "app", "new").1, "OK");
        assert_eq!(call(&mut login(node, "other", "").0, "PING"), "PONG");
        assert!(login(node, "app", "old").1.starts_with("WRONGPASS "));
    }
}

#[test]
fn setting_the_password_that_only_this_node_has_applies_it_to_all() {
    let mut cluster = start_cluster();
    cluster.nodes[0].kill();
    cluster.nodes[0].set_arguments(&["--cluster-node-timeout", "2000", "--requirepass", "secret"]);
    cluster.nodes[0].restart();
    wait::until("the password is set", || {
        let (mut conn, _) = login(cluster.nodes[0].address(), "default", "secret");
        (call(&mut conn, "CONFIG SET requirepass secret") == "OK").then_some(())
    });
    wait::until("another node requires the password", || {
        let reply = query(cluster.nodes[1].address(), "DBSIZE").ok()?;
        text(&reply).starts_with("NOAUTH").then_some(())
    });
}

/// Runs steps that are separated by `;`. A step may start with the index of its node.
///
/// - `file LINES` writes the node's ACL file, with `,` between lines.
/// - `stop` kills the node, and `start FLAGS` restarts it with that file.
/// - `accepts USER PASSWORD` and `rejects USER PASSWORD` check a login immediately.
/// - `await USER PASSWORD` waits until the login succeeds.
/// - `denies COMMAND` checks that the user `u` lacks a permission.
/// - Any other step is a command of the user `admin`, which is repeated until it succeeds.
fn run_steps(nodes: &mut [Node], steps: &str) {
    for step in steps.split("; ") {
        let index = step[..1].parse().unwrap_or(0);
        let (node, line) = (&mut nodes[index], step.trim_start_matches(char::is_numeric).trim());
        let (file, address) = (node.dir().join("users.acl"), node.address());
        let is_accepted = |user, password| login(address, user, password).1 == "OK";
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["file", ref lines @ ..] => {
                let lines = lines.join(" ").replace(',', "\n");
                std::fs::write(file, format!("user admin on nopass +@all\n{lines}")).unwrap();
            }
            ["stop"] => node.kill(),
            ["start", ref flags @ ..] => {
                node.kill();
                node.set_arguments(&[&["--aclfile", file.to_str().unwrap()], flags].concat());
                node.restart();
            }
            [check @ ("accepts" | "rejects"), user, password] => {
                assert_eq!(is_accepted(user, password), check == "accepts", "{step} in {steps}");
            }
            ["denies", ref command @ ..] => {
                let request = format!("ACL DRYRUN u {}", command.join(" "));
                let reply = call(&mut login(address, "admin", "").0, &request);
                assert!(reply.contains("no permissions"), "{step} in {steps}: {reply}");
            }
            ["await", user, password] => {
                wait::until(step, || is_accepted(user, password).then_some(()))
            }
            _ => wait::until(step, || {
                let reply = call(&mut login(address, "admin", "").0, line);
                matches!(&*reply, "OK" | "0" | "1").then_some(())
            }),
        }
    }
}

#[test]
fn edits_of_configured_users_take_effect_and_stale_files_do_not() {
    for steps in [
        // Edits.
        "ACL LOAD; file user u on >b; start; rejects u a; start; accepts u b; ACL SETUSER other; \
         file user u on >c; start; accepts u c; file; start; rejects u c; start; rejects u c",
        "CONFIG SET requirepass b; start; rejects default a; start --requirepass c; \
         rejects default b; accepts default c",
        "file user v on >b; ACL LOAD; file user u on >c; start; rejects v b; accepts u c",
        "ACL SETUSER v on >b; ACL SAVE; file user u on >a; start; rejects v b",
        // Only the edited part of a user applies.
        "ACL SETUSER u resetpass >b; start; rejects u a; file user u on >a +ping; start; \
         rejects u a; accepts u b; ACL DRYRUN u PING",
        "ACL SETUSER u off; file user u on >b; start; rejects u b",
        // Files with revoked passwords.
        "ACL DELUSER u; file user u on >a +ping; start; rejects u a",
        "ACL SETUSER u resetpass >b; file user u on >b +ping; ACL SETUSER u resetpass >c; start; \
         rejects u b; file user u on >a; start; rejects u a; accepts u c",
        "ACL SETUSER u resetpass >b; ACL SAVE; file user u on >a; start; rejects u a",
        // A role is not removed from under a user.
        "file role r +ping; ACL LOAD; ACL SETUSER v role=r; file; start; ACL DRYRUN v PING",
    ] {
        run_steps(&mut [Node::prepare(&[], &[])], &format!("file user u on >a; start; {steps}"));
    }
}

#[test]
fn configured_users_never_regain_a_revoked_password() {
    for revocation in [
        "ACL LOAD; file user u on >b; start; ACL SETUSER other",
        "ACL SETUSER u <a >b; file user u on >b; start",
        "file user u on >b; ACL LOAD",
        "file; ACL LOAD",
    ] {
        let stale = "file user u on >a; start";
        run_steps(
            &mut [Node::prepare(&[], &[])],
            &format!("{stale}; {revocation}; {stale}; rejects u a"),
        );
    }
}

#[test]
fn configured_users_never_regain_a_revoked_permission() {
    // The first file, a change at runtime, later files, denied commands, and an allowed command.
    for (first, change, files, denied, allowed) in [
        ("~* +@all", "-flushall", "~* &x +@all", "FLUSHALL", "PUBLISH x 1"),
        ("~* +@all", "resetkeys ~a*", "~* +@all -keys", "GET b,KEYS a", "GET a"),
        ("~* &* +@all", "-get", "~* &* +@read +ping", "GET a,SET a 1", "STRLEN a"),
        ("~* +@all", "resetkeys ~a* ~b*", "%R~a1* ~c +@all", "GET b,GET c,DEL a1", "GET a1"),
        ("+@all", "on", "+@all -flushall,+@all &x", "FLUSHALL", "PING"),
        (
            "+select +config",
            "-config|set",
            "+select|1 +config",
            "SELECT 0,CONFIG SET a b",
            "SELECT 1",
        ),
        ("+ping (~a +get)", "clearselectors", "+ping (~a +get +set)", "GET a", "PING"),
        ("(~a +get +del)", "+ping", "(~a +get)", "DEL a", "GET a"),
    ] {
        let mut steps = vec![format!("file user u {first}; start; ACL SETUSER u {change}")];
        steps.extend(
            files.split(',').map(|it| format!("file user u {it}; start; ACL DELUSER other")),
        );
        steps.extend(denied.split(',').map(|it| format!("denies {it}")));
        steps.push(format!("ACL DRYRUN u {allowed}"));
        run_steps(&mut [Node::prepare(&[], &[])], &steps.join("; "));
    }
}

#[test]
fn revoked_permissions_do_not_return_in_another_form() {
    // The first file, the changes at runtime, and the edited file, where `#` is a command.
    for (first, changes, edited) in [
        ("user u ~* +get", "SETUSER u -get", "user u ~* +get (~a* +#)"),
        ("user u ~* (~a +get)", "SETUSER u clearselectors", "user u ~* +# (~a +get)"),
        ("user u ~* +get", "SETUSER u -get", "user u ~* +get role=#,role # ~* +#"),
        ("user u ~* +get role=r,role r", "SETUSER u -get", "user u ~* +get role=r,role r ~* +#"),
        (
            "user u role=r,role r ~* +get",
            "SETUSER u on,SETROLE r -get",
            "user u ~* +# role=r,role r ~* +get",
        ),
        ("user u ~*", "SETUSER u +get,SETUSER u -get", "user u ~* +# +ping"),
        ("user u", "SETUSER u ~* +get,DELUSER u,SETUSER u", "user u ~* +# +ping"),
    ] {
        let changes = changes.replace(',', "; ACL ");
        let [revoked, new] = ["get", "strlen"].map(|command| edited.replace('#', command));
        let steps = format!(
            "file {first}; start; ACL {changes}; file {revoked}; start; denies GET a; \
             file {new}; start; ACL DRYRUN u STRLEN a; denies GET a"
        );
        run_steps(&mut [Node::prepare(&[], &[])], &steps);
    }
}

#[test]
fn deleted_users_do_not_return_from_a_file() {
    let others: Vec<_> = (0..1100).map(|number| format!("user v{number}")).collect();
    let steps = format!(
        "file user u on >a +ping; start; ACL DELUSER u; file user u on >b +ping; start; \
         rejects u b; file {}; ACL LOAD; file; ACL LOAD; rejects u b; \
         file user u on >a +ping; start; rejects u a; ACL LOAD; accepts u a",
        others.join(",")
    );
    run_steps(&mut [Node::prepare(&[], &[])], &steps);
}

#[test]
fn revocations_in_configured_users_always_take_effect() {
    for steps in [
        "ACL SETUSER u <a; file user u on >a >c; start; rejects u a",
        "ACL SETUSER u <b; ACL SETUSER u >b; file user u on >a >c; start",
        // The file is already in conflict.
        "file user u on >b >c; ACL LOAD; file user u on >a >b >c; start; \
         file user u on >a >c; start; rejects u a",
    ] {
        let steps = format!("file user u on >a >b >c; start; {steps}; rejects u b; accepts u c");
        run_steps(&mut [Node::prepare(&[], &[])], &steps);
    }
}

#[test]
fn edit_of_a_configured_user_is_replicated_unless_it_conflicts() {
    let mut nodes: Vec<_> = (0..3).map(|_| Node::prepare(&[], &[])).collect();
    nodes.chunks_mut(1).for_each(|node| run_steps(node, "file user u on >a; start"));
    let mut cluster = Cluster::bootstrap(1, nodes);
    run_steps(
        &mut cluster.nodes,
        "ACL LOAD; file user u on >b; start; rejects u a; 1 await u b; 2 await u b; \
         2 stop; ACL SETUSER u resetpass >c; 1 await u c; \
         1 file user u on >b; 1 start; 2 file user u on >d; 2 start",
    );
    cluster.nodes[1].wait_for_log("that the cluster has revoked");
    cluster.nodes[2].wait_for_log("while the node was down");
    run_steps(&mut cluster.nodes, "2 start; 2 rejects u d; 1 rejects u b; accepts u c");
    let seed = cluster.nodes[0].address().to_string();
    wait::until("both conflicts are reported", || {
        let report = cli(&["check", &seed]);
        (report.code == Some(6) && report.stdout.matches("for user u").count() == 2).then_some(())
    });
    run_steps(&mut cluster.nodes, "2 ACL LOAD; 1 await u d; 1 ACL SAVE");
    wait::until("they are resolved", || (cli(&["check", &seed]).code == Some(0)).then_some(()));
    run_steps(
        &mut cluster.nodes,
        "2 stop; ACL SETUSER u >e; 2 file user u on; 0 stop; 1 stop; 2 start; 2 rejects u d",
    );
    // The revocation must also hold between the arrival of the missed change and its own commit.
    let mut conn = RespConnection::connect(cluster.nodes[2].address()).expect("failed to connect");
    std::thread::scope(|scope| {
        scope.spawn(|| run_steps(&mut cluster.nodes, "0 start; 1 start"));
        wait::until("the node has the missed change", || {
            (0..100).find(|_| {
                let has_change = call(&mut conn, "AUTH u e") == "OK";
                assert!(call(&mut conn, "AUTH u d").starts_with("WRONGPASS "));
                has_change
            })
        });
    });
}
