//! Forwarded requests do not count toward `maxmemory` while they wait.

use quoris_resp::encode_command;
use quoris_tests::client::{RespConnection, info, query_text, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::wait;

use super::ARGUMENTS;

const CLIENTS: usize = 200;
const VALUE_BYTES: usize = 1 << 20;

/// Overwrites one key from many clients of a member of the shard, where member 0 is the leader.
/// Their requests together exceed `maxmemory`.
fn assert_waiting_writes_succeed(member: usize) {
    let cluster = Cluster::start_gateways(3, &[&ARGUMENTS[..], &["--maxmemory", "48mb"]].concat());
    let members = cluster.members_of("key");
    let (leader, gateway) = (cluster.nodes[members[0]].address(), &cluster.nodes[members[member]]);
    let mut request = Vec::new();
    encode_command(&mut request, [&b"SET"[..], b"key", &vec![b'v'; VALUE_BYTES]].into_iter());

    assert_eq!(query_text(leader, "CLIENT PAUSE 1000000 WRITE"), "OK");
    let connect = |_| RespConnection::connect(gateway.standalone_address()).unwrap();
    let mut conns: Vec<_> = (0..CLIENTS).map(connect).collect();
    conns.iter_mut().for_each(|conn| conn.send(&request).unwrap());
    wait::until("the leader has the requests", || {
        assert_eq!(info::<String>(leader, "errorstat_OOM"), None);
        info::<usize>(leader, "used_memory").filter(|bytes| *bytes > CLIENTS * VALUE_BYTES)
    });
    assert_eq!(query_text(leader, "CLIENT UNPAUSE"), "OK");
    for conn in &mut conns {
        assert_eq!(text(&conn.reply().unwrap()), "OK");
    }
}

#[test]
fn writes_that_wait_on_the_leader_as_their_gateway_do_not_cause_oom() {
    assert_waiting_writes_succeed(0);
}

#[test]
fn writes_that_a_follower_has_forwarded_do_not_cause_oom() {
    assert_waiting_writes_succeed(1);
}
