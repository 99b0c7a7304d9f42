//! Node commands, ACLs, tracking and pub/sub on the standalone port. The differential tests cover
//! data commands, transactions and blocking.

use std::time::Duration;

use quoris_tests::client::{info, query_text};
use quoris_tests::node::Node;
use quoris_tests::wait;
use tokio::time::Instant;

use super::{Client, Shard};

#[test]
fn every_node_appears_as_a_standalone_primary() {
    let shard = Shard::start(&[]);
    for node in 0..3 {
        let mut client = shard.connect_to(node);
        let started_at = Instant::now();
        let text = client.call("INFO");
        for line in
            ["redis_mode:standalone", "role:master", "cluster_enabled:0", "connected_slaves:1"]
        {
            assert!(text.lines().any(|other| other == line), "{line} is missing: {text}");
        }
        assert!(!text.contains("slave0:"), "{text}");
        assert!(client.call("HELLO").contains("mode standalone role master"));
        assert!(client.call("ROLE").starts_with("[master "));
        assert_eq!(client.call("CLUSTER SLOTS"), "ERR This instance has cluster support disabled");
        assert_eq!(client.call("MSET a 1 b 2; WAIT 1 0; DBSIZE"), "OK; 1; 2");
        wait::until("INFO counts the keys", || {
            let is_current = client.call("INFO keyspace").contains("db0:keys=2");
            // `INFO` uses the previous report of a node that takes this long to reply.
            assert!(is_current || started_at.elapsed() >= Duration::from_millis(500));
            is_current.then_some(())
        });
        assert!(client.call("MEMORY USAGE a").parse::<u64>().is_ok());
        assert_eq!(client.call("FLUSHALL"), "OK");
    }
    let mut cluster_client = Client::connect(shard.cluster.nodes[shard.gateway].address());
    assert!(cluster_client.call("GET a").starts_with("MOVED "));
}

#[test]
fn acls_apply_to_commands_scripts_and_blocked_clients() {
    let shard = Shard::start(&[]);
    let (mut admin, mut client) = (shard.connect(), shard.connect());
    assert_eq!(admin.call("ACL SETUSER app on >secret ~app:* +@all (~shared +get)"), "OK");
    assert_eq!(client.call("SET other 1; AUTH app secret"), "OK; OK");
    assert!(client.call("SET other 2").starts_with("NOPERM"));
    let call = |args: &str| format!("EVAL \"return redis.call({args})\" 0");
    assert_eq!(client.call(&call("'SET', 'app:a', 1")), "OK");
    assert_eq!(client.call(&call("'GET', 'shared'")), "nil");
    for denied in ["'SET', 'other', 2", "'SET', 'shared', 2"] {
        assert!(client.call(&call(denied)).contains("ACL failure in script"), "{denied}");
    }
    assert!(admin.call("ACL LOG").contains("reason key context lua object shared"));
    client.send("BLPOP app:list 0");
    shard.wait_for_field("blocked_clients", 1);
    assert_eq!(admin.call("ACL SETUSER app resetkeys ~new:*"), "OK");
    assert!(client.read(1).starts_with("NOPERM"));
    assert!(client.call(&call("'SET', 'app:a', 2")).contains("ACL failure in script"));
    assert_eq!(admin.call("MGET other app:a"), "[1 1]");
}

#[test]
fn lagging_gateway_does_not_serve_revoked_users() {
    let shard = Shard::start(&[]);
    let mut admin = shard.connect_to_leader();
    let gateway = &shard.cluster.nodes[shard.gateway];
    for revocation in ["ACL SETUSER app resetkeys ~kept", "ACL DELUSER app"] {
        assert_eq!(admin.call("ACL SETUSER app on >secret ~* +@all; FLUSHALL"), "OK; OK");
        let [mut writer, mut blocked] = [(); 2].map(|()| shard.connect());
        for client in [&mut writer, &mut blocked] {
            client.wait_for("AUTH app secret", "OK");
            client.wait_for("GET denied", "nil");
        }
        blocked.send("BLPOP queue 0");
        shard.wait_for_field("blocked_clients", 1);
        gateway.signal("-STOP");
        admin.revoke(revocation);
        assert_eq!(admin.call("RPUSH queue job"), "1");
        writer.send("SET denied 1; SET kept 1");
        gateway.signal("-CONT");
        if revocation.contains("DELUSER") {
            writer.assert_closed();
            blocked.assert_closed();
        } else {
            assert!(writer.read(1).starts_with("NOPERM"));
            assert_eq!(writer.read(1), "OK");
            assert!(blocked.read(1).starts_with("NOPERM"));
        }
        assert_eq!(shard.connect().call("EXISTS denied; LLEN queue"), "0; 1");
    }
}

#[test]
fn removed_gateway_closes_its_subscribers() {
    let shard = Shard::start(&[]);
    let mut subscriber = shard.connect();
    subscriber.call("SUBSCRIBE news");
    let id = query_text(shard.cluster.nodes[shard.gateway].address(), "CLUSTER MYID");
    assert_eq!(shard.connect_to_leader().call(&format!("CLUSTER FORGET {id}")), "OK");
    subscriber.assert_closed();
    assert!(shard.connect().call("SUBSCRIBE news").starts_with("CLUSTERDOWN"));
}

#[test]
fn revoked_users_cannot_change_users_through_a_lagging_node() {
    let shard = Shard::start(&[]);
    let mut admin = shard.connect_to_leader();
    let gateway = &shard.cluster.nodes[shard.gateway];
    for (revocation, attack) in [
        ("ACL SETUSER app -@admin", "ACL SETUSER intruder on nopass +@all"),
        ("ACL DELUSER app", "ACL SETUSER intruder on nopass +@all"),
        ("ACL DELUSER app", "CONFIG SET requirepass stolen"),
    ] {
        assert_eq!(admin.call("ACL SETUSER app on >secret ~* +@all"), "OK");
        let mut client = shard.connect();
        client.wait_for("AUTH app secret", "OK");
        client.wait_for("ACL GETUSER intruder", "nil");
        gateway.signal("-STOP");
        admin.revoke(revocation);
        client.send(attack);
        gateway.signal("-CONT");
        // The node may close the connection before it reads the command.
        if let Ok(reply) = client.0.reply() {
            assert!(reply.as_error().is_some(), "{attack} after {revocation}: {reply:?}");
        }
        assert_eq!(shard.connect_to_leader().call("ACL GETUSER intruder"), "nil");
    }
}

#[test]
fn tracking_modes_send_invalidations() {
    let shard = Shard::start(&[]);
    for node in [shard.gateway, shard.leader] {
        let [mut writer, mut opt_in, mut broadcast, mut reader, mut target] =
            [(); 5].map(|()| shard.connect_to(node));
        opt_in.call("HELLO 3; CLIENT TRACKING ON OPTIN; GET a; CLIENT CACHING YES; GET b; GET c");
        broadcast.call("HELLO 3; CLIENT TRACKING ON BCAST PREFIX c NOLOOP; SET c own");
        let id = target.call("CLIENT ID");
        target.call("SUBSCRIBE __redis__:invalidate");
        reader.call(&format!("CLIENT TRACKING ON REDIRECT {id}; GET a"));
        writer.call("SET a 1; SET cc 1; SET c 1; SET b 1");
        assert_eq!(opt_in.read(1), "[invalidate [b]]");
        assert_eq!(broadcast.read(1), "[invalidate [c cc]]");
        assert_eq!(target.read(1), "[message __redis__:invalidate [a]]");
    }
}

#[test]
fn subscribers_get_messages_and_notifications_from_other_nodes() {
    let shard = Shard::start(&["--notify-keyspace-events", "E$"]);
    let (mut subscriber, mut other) = (shard.connect(), shard.connect_to(shard.leader));
    subscriber.call("SUBSCRIBE news; SUBSCRIBE __keyevent@0__:set");
    other.wait_for("PUBSUB NUMSUB news", "[news 1]");
    other.call("PUBLISH news hello");
    assert_eq!(subscriber.read(1), "[message news hello]");
    other.call("SET key 1");
    assert_eq!(subscriber.read(1), "[message __keyevent@0__:set key]");
}

#[test]
fn subscription_takes_effect_before_a_stalled_node_has_acknowledged_it() {
    let shard = Shard::start(&[]);
    let (mut subscriber, mut publisher) = (shard.connect(), shard.connect());
    shard.cluster.nodes[3 - shard.leader - shard.gateway].signal("-STOP");
    subscriber.send("SUBSCRIBE first; SUBSCRIBE result");
    publisher.wait_for("PUBSUB NUMSUB first", "[first 1]");
    assert_eq!(publisher.call("PUBLISH result done"), "1");
    assert_eq!(
        subscriber.read(3),
        "[subscribe first 1]; [subscribe result 2]; [message result done]"
    );
}

#[test]
fn client_that_reads_late_gets_all_large_replies_in_order() {
    const COUNT: usize = 200;
    let shard = Shard::start(&[]);
    let mut client = shard.connect();
    assert_eq!(client.call("SETRANGE large 999999 x"), "1000000");
    client.send(&vec!["GET large"; COUNT].join("; "));
    wait::until("the client is throttled", || {
        (shard.field("client_recent_max_output_buffer") > 0).then_some(())
    });
    assert!(shard.field("client_recent_max_output_buffer") < 8 << 20);
    (0..COUNT).for_each(|_| assert_eq!(client.read(1).len(), 1_000_000));
    assert_eq!(client.call("PING"), "PONG");
}

#[test]
fn disconnected_client_leaves_nothing_on_the_leader() {
    let shard = Shard::start(&[]);
    let mut client = shard.connect();
    client.call("WATCH a");
    client.send("BLPOP list 0");
    shard.wait_for_field("blocked_clients", 1);
    drop(client);
    let leader = shard.cluster.nodes[shard.leader].address();
    wait::until("its proxy is removed", || {
        (info(leader, "quoris_proxied_clients") == Some(0)).then_some(())
    });
    assert_eq!(info(leader, "total_watched_keys"), Some(0));
    assert_eq!(shard.connect().call("RPUSH list a; LLEN list"), "1; 1");
}

#[test]
fn single_node_serves_its_standalone_port_after_a_restart() {
    let mut node = Node::start_gateway(&["--rename-command", "INCR", "BUMP"]);
    assert_eq!(Client::connect(node.standalone_address()).call("BUMP a; GET a; BUMP a"), "1; 1; 2");
    node.kill();
    node.restart();
    Client::connect(node.standalone_address()).wait_for("GET a", "2");
}
