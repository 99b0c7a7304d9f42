//! Tests of the validation, serialization and encryption of bootstrap plans (a cluster's initial
//! nodes, shards and slots).

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use super::{address, nine_node_plan, node, range, shard};
use crate::{ClusterId, Plan, PlanError, PlanKey, PlanWarning, Secret};

/// Returns the validation error of a valid bootstrap plan after `corrupt` has modified it.
fn validation_error(corrupt: impl FnOnce(&mut Plan)) -> String {
    let mut plan = nine_node_plan();
    assert_eq!(plan.validate(), Ok(single_host_warnings()));
    corrupt(&mut plan);
    plan.validate().expect_err("the plan is invalid").to_string()
}

fn single_host_warnings() -> Vec<PlanWarning> {
    let warning =
        |number| PlanWarning::HostHoldsMajority { shard: shard(number), host: "10.0.0.1".into() };
    [1, 2, 3].map(warning).into()
}

#[test]
fn validate_reports_each_violation() {
    let n = |number| node(number).to_string();
    let s = |number| shard(number).to_string();
    let cases = [
        (validation_error(|plan| plan.nodes.clear()), "the plan has no nodes".into()),
        (validation_error(|plan| plan.shards.clear()), "the plan has no shards".into()),
        (
            validation_error(|plan| plan.shards = vec![plan.shards[0].clone(); 70_000]),
            "70000 shards are too many for 16384 slots".into(),
        ),
        (
            validation_error(|plan| plan.nodes.push(plan.nodes[0].clone())),
            format!("node {} is listed twice", n(1)),
        ),
        (
            validation_error(|plan| plan.nodes[1].host = "a b".into()),
            format!(
                "node {}: a host must be at most 255 visible ASCII characters, excluding ',' \
                 and '@'",
                n(2)
            ),
        ),
        (
            validation_error(|plan| plan.nodes[1].host.clear()),
            format!("node {}: the host is empty", n(2)),
        ),
        (
            validation_error(|plan| plan.nodes[1].port = plan.nodes[0].bus_port),
            format!("nodes {} and {} both have the address 10.0.0.1:17001", n(1), n(2)),
        ),
        (
            validation_error(|plan| plan.shards[1].id = shard(1)),
            format!("shard {} is listed twice", s(1)),
        ),
        (
            validation_error(|plan| plan.shards[1].members.clear()),
            format!("shard {} has no members", s(2)),
        ),
        (
            validation_error(|plan| plan.shards[1].members = [node(2); 6].into()),
            format!("shard {} has 6 members; the maximum is 5", s(2)),
        ),
        (
            validation_error(|plan| plan.shards[1].members.push(node(200))),
            format!("shard {} has the member {}, which is not a node of the plan", s(2), n(200)),
        ),
        (
            validation_error(|plan| plan.shards[1].members.push(node(1))),
            format!("shard {} has the member {}, which belongs to another shard", s(2), n(1)),
        ),
        (
            validation_error(|plan| plan.shards[1].members.push(node(2))),
            format!("shard {} lists its member {} twice", s(2), n(2)),
        ),
        (
            validation_error(|plan| plan.shards[1].members.retain(|member| *member != node(5))),
            format!("node {} is not a member of the shard that it names", n(5)),
        ),
        (
            validation_error(|plan| plan.shards[1].slots.push(range(7, 7))),
            format!("slot 7 is assigned to both shard {} and shard {}", s(1), s(2)),
        ),
        (
            validation_error(|plan| plan.shards[1].slots[0] = range(5461, 10000)),
            "922 slots are not assigned to any shard, starting with slot 10001".into(),
        ),
        (
            validation_error(|plan| plan.topology_voters.clear()),
            "the topology group needs 1 to 5 voters, not 0".into(),
        ),
        (
            validation_error(|plan| plan.topology_voters.push(node(9))),
            "the topology group needs 1 to 5 voters, not 6".into(),
        ),
        (
            validation_error(|plan| plan.topology_voters[1] = node(200)),
            format!("the topology voter {} is not a node of the plan", n(200)),
        ),
        (
            validation_error(|plan| plan.topology_voters[1] = node(1)),
            format!("the topology voter {} is listed twice", n(1)),
        ),
        (
            validation_error(|plan| plan.topology_voters = vec![node(2)]),
            format!("the first node, {}, bootstraps the topology group and must be a voter", n(1)),
        ),
    ];
    for (message, expected) in cases {
        assert_eq!(message, expected);
    }
}

#[test]
fn colliding_raft_ids_are_rejected() {
    let mut plan = nine_node_plan();
    let mut bytes = *node(1).as_bytes();
    bytes[19] = 1;
    plan.nodes[1].id = crate::NodeId::new(bytes);
    assert_eq!(plan.validate(), Err(PlanError::RaftIdCollision(node(1), plan.nodes[1].id)));
}

#[test]
fn a_shard_of_two_is_accepted_with_a_warning() {
    let mut plan = nine_node_plan();
    plan.shards[0].members.retain(|member| *member != node(7));
    plan.nodes.retain(|planned| planned.id != node(7));
    plan.topology_voters = vec![node(1)];
    let warnings = plan.validate().expect("two members are allowed");
    assert_eq!(
        warnings[0].to_string(),
        format!("shard {} has 2 members, but tolerates no more failures than with 1", shard(1))
    );
}

#[test]
fn single_node_plan_allows_empty_host() {
    let cluster = ClusterId::new([1; 20]);
    let plan = Plan::single_node(cluster, node(1), shard(1), address("", 6379));
    assert_eq!(plan.expect("an empty host is fine here").validate(), Ok(vec![]));
    let no_port = crate::Address { port: 0, ..address("", 6379) };
    assert!(Plan::single_node(cluster, node(1), shard(1), no_port).is_err());
}

#[test]
fn plan_round_trips_through_json() {
    let plan = Plan::single_node(ClusterId::new([0xab; 20]), node(1), shard(2), address("h", 7000));
    let mut plan = plan.expect("the address is valid");
    plan.secret = Some(Secret("c0ffee".into()));
    plan.cluster_version = quoris_types::version::FIRST;
    let (ab, n, s) = ("ab".repeat(20), node(1), shard(2));
    let json = format!(
        r#"{{"format":1,"cluster_id":"{ab}","secret":"c0ffee","is_encrypted":true,"nodes":[{{"id":"{n}","host":"h","port":7000,"bus_port":17000,"shard":"{s}"}}],"shards":[{{"id":"{s}","slots":[[0,16383]],"members":["{n}"]}}],"topology_voters":["{n}"]}}"#
    );
    assert_eq!(plan.to_json(), json);
    assert_eq!(Plan::from_json(json.as_bytes()), Ok(plan.clone()));
    assert!(!format!("{plan:?}").contains("c0ffee"), "a secret must not reach a log");
    assert_eq!(plan.without_secret().secret, None);

    let unknown = json.replace("bus_port", "busport");
    let error = Plan::from_json(unknown.as_bytes()).expect_err("a field is misspelled").to_string();
    assert!(error.contains("unknown field `busport`"), "{error}");
    let backwards = json.replace("[0,16383]", "[16383,0]");
    let error = Plan::from_json(backwards.as_bytes()).expect_err("the slot range is reversed");
    assert!(error.to_string().contains("a range must not end before it starts"), "{error}");
}

#[test]
fn invitation_describes_current_cluster() {
    let mut topology = super::nine_node_topology();
    let set_leader = |number, leader| crate::Change::SetLeader {
        shard: shard(number),
        node: node(leader),
        term: crate::Term(1),
    };
    let new_node = |number, shard_number| {
        crate::Node::new(node(number), shard(shard_number), address("10.0.0.1", 7001))
    };
    topology.apply(set_leader(1, 1));
    topology.apply(crate::Change::AddNode(new_node(50, 1)));
    topology.apply(crate::Change::AddShard(new_node(60, 4)));
    let invite = |topology: &crate::Topology, number| {
        let secret = Secret("c0ffee".into());
        crate::Plan::invitation(topology, node(number), (secret, true), [0xab; 16])
    };
    assert_eq!(invite(&topology, 99), None);
    let must_bootstrap = |topology: &crate::Topology, number| {
        let plan = invite(topology, number).expect("the node is in the topology");
        assert_eq!(Plan::from_json(plan.to_json().as_bytes()), Ok(plan.clone()));
        let invitee = plan.invitee.expect("the plan is an invitation");
        assert_eq!((invitee.node, invitee.seed()), (node(number), Some([0xab; 16])));
        invitee.bootstraps_shard
    };
    assert_eq!((must_bootstrap(&topology, 50), must_bootstrap(&topology, 60)), (false, true));
    topology.apply(set_leader(4, 60));
    assert!(!must_bootstrap(&topology, 60), "an existing shard is not bootstrapped again");

    let mut plan = invite(&topology, 60).expect("the node is in the topology");
    let mut error_after = |corrupt: fn(&mut crate::Invitee)| {
        plan.invitee.as_mut().map(corrupt);
        plan.validate().expect_err("the invitation is invalid").to_string()
    };
    let message = error_after(|invitee| invitee.hash_seed = Secret("abc".into()));
    assert_eq!(message, "the hash seed of an invitation must be 32 hexadecimal digits");
    assert!(
        error_after(|invitee| invitee.node = node(99)).contains("which is not among its nodes")
    );
}

#[test]
fn only_recipient_can_open_sealed_plan() {
    let plan = nine_node_plan();
    let [recipient_key, other_key] = [1, 2].map(|number| PlanKey::new([number; 32]));
    let sealed =
        plan.seal_for(&recipient_key.public_key(), [3; 32]).expect("the public key is valid");
    assert_eq!(recipient_key.decode_plan(sealed.as_bytes()), Ok(plan.clone()));
    assert_eq!(
        recipient_key.decode_plan(plan.to_json().as_bytes()),
        Ok(plan.clone()),
        "plain JSON is accepted too"
    );
    assert_eq!(other_key.decode_plan(sealed.as_bytes()), Err(PlanError::DecryptionFailed));
    let mut damaged = sealed.into_bytes();
    damaged[60] ^= 1;
    for text in [&damaged[..], b"", b"AAAA", b"no base64!"] {
        assert_eq!(recipient_key.decode_plan(text), Err(PlanError::DecryptionFailed));
    }
    for key in ["", "AAAA", "no base64!"] {
        assert_eq!(plan.seal_for(key, [3; 32]), None);
    }
}

#[test]
fn plan_of_another_format_is_rejected() {
    for (field, expected) in [("", "missing field `format`"), (r#""format":2,"#, "plan format 2")] {
        let json = super::nine_node_plan().to_json().replace(r#""format":1,"#, field);
        let error = Plan::from_json(json.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
