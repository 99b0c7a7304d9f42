//! Determinism: replicas that apply the same commands reach the same state.
//!
//! Random requests, generated from the specs of all commands, run on engines that differ only in
//! ways that must have no effect: one is restored from its snapshot at random points, one has a
//! different hash seed, one has oversized hash tables, and one applies log entry payloads as a
//! follower does. Replies, digests, later random choices and the replication stream for Redis
//! replicas, which `quoris.replication-stream` enables, must all agree.

use proptest::prelude::*;
use quoris_engine::keyspace::DefragCursor;
use quoris_engine::{Engine, Interests, Rng, Run, Stamp, VERSION, WorkBudget};
use quoris_resp::encode_command;

use crate::support::generate::{commands, request};
use crate::support::reply::Reply;
use crate::support::session::Session;

/// One request, and the time that passes before it.
#[derive(Clone, Copy, Debug)]
struct Step {
    /// Selects the command, modulo the number of commands.
    command: usize,
    /// Seeds the generation of the arguments.
    seed: u64,
    pause_ms: u64,
    /// Whether to first restore one engine from its snapshot and defragment another.
    restart: bool,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let pauses = prop_oneof![4 => Just(0_u64), 1 => 1..2000_u64];
    let step = (any::<u16>(), any::<u64>(), pauses, prop::bool::weighted(0.1));
    let step = step.prop_map(|(command, seed, pause_ms, restart)| Step {
        command: command.into(),
        seed,
        pause_ms,
        restart,
    });
    proptest::collection::vec(step, 1..150)
}

/// Generates the arguments of a step's request.
fn generate_request(engine: &Engine, step: Step) -> Vec<String> {
    let all_commands = commands(engine);
    let (container, command) = all_commands[step.command % all_commands.len()];
    request(command, container, &mut Rng::new(step.seed))
}

fn run(session: &mut Session, args: &[String]) -> Reply {
    let args: Vec<&[u8]> = args.iter().map(String::as_bytes).collect();
    session.call(&args)
}

/// Returns a session whose hash tables have grown large and been emptied again.
fn oversized_session(hash_seed: u8) -> Session {
    let mut session = Session::new(hash_seed);
    let keys: Vec<String> = (0..3000).map(|n| format!("{{t}}filler:{n}")).collect();
    for key in &keys {
        run(&mut session, &["SET".into(), key.clone(), "v".into()]);
    }
    for key in &keys {
        run(&mut session, &["DEL".into(), key.clone()]);
    }
    session
}

/// Returns whether a reply depends on node-local access statistics, which snapshots do not contain.
fn has_node_local_reply(args: &[String]) -> bool {
    reports_memory(args) || args.iter().any(|arg| ["idletime", "freq"].contains(&arg.as_str()))
}

/// Clears the bit of a `quoris.load` reply that marks a string as changed in place. Like an RDB file
/// of Redis, a snapshot does not keep it.
fn without_raw_flag(args: &[String], mut reply: Reply) -> Reply {
    const FLAGS_OFFSET: usize = 8;
    if let (Reply::Bulk(copy), "quoris.load") = (&mut reply, args[0].as_str())
        && let Some(flags) = copy.get_mut(FLAGS_OFFSET)
    {
        *flags &= !1;
    }
    reply
}

fn reports_memory(args: &[String]) -> bool {
    args[0] == "quoris.load" && args.len() > 2
}

/// Runs randomized commands on every key and returns the replies.
fn random_command_replies(session: &mut Session) -> Vec<Reply> {
    session.seed = 77;
    let mut replies = Vec::new();
    for _ in 0..5 {
        replies.push(run(session, &["RANDOMKEY".into()]));
        for key in ["a", "b", "c", "{t}d", "{t}e", "f", "g"] {
            for command in
                ["SPOP", "SRANDMEMBER", "HRANDFIELD", "ZRANDMEMBER", "LPOP", "ZPOPMIN", "XLEN"]
            {
                replies.push(run(session, &[command.into(), key.into()]));
            }
        }
    }
    replies
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 60,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn state_is_independent_of_restarts_capacity_and_hash_seed(steps in steps()) {
        let mut baseline = Session::new(7);
        let mut restarted = Session::new(7);
        let mut oversized = oversized_session(7);
        let mut reseeded = Session::new(8);
        for session in [&mut baseline, &mut restarted, &mut oversized, &mut reseeded] {
            run(session, &["SET".into(), "a".into(), "1".into()]);
            // The replication ID is derived from the entry's seed.
            session.seed = 1;
            run(session, &["quoris.replication-stream".into(), "f".into()]);
        }
        for step in steps {
            let request = generate_request(&baseline.engine, step);
            for session in [&mut baseline, &mut restarted, &mut oversized, &mut reseeded] {
                session.now_ms += step.pause_ms;
            }
            if step.restart {
                restarted.restart();
                let (mut cursor, engine) = (DefragCursor::default(), &mut oversized.engine);
                while engine.defragment(&mut cursor, &mut WorkBudget::with_limit(100)).is_some() {}
            }
            let expected = run(&mut baseline, &request);
            let actual = run(&mut restarted, &request);
            if !has_node_local_reply(&request) {
                let [actual, expected] = [actual, expected.clone()].map(|it| without_raw_flag(&request, it));
                prop_assert_eq!(&actual, &expected, "after a restart: {:?}", &request);
            }
            let actual = run(&mut oversized, &request);
            if !reports_memory(&request) {
                prop_assert_eq!(&actual, &expected, "with oversized tables: {:?}", &request);
            }
            run(&mut reseeded, &request);
            prop_assert_eq!(&restarted.propagated, &baseline.propagated, "after a restart: {:?}", &request);
            prop_assert_eq!(&oversized.propagated, &baseline.propagated, "with oversized tables: {:?}", &request);
        }
        let digest = baseline.engine.digest();
        prop_assert_eq!(restarted.engine.digest(), digest);
        prop_assert_eq!(oversized.engine.digest(), digest);
        prop_assert_eq!(reseeded.engine.digest(), digest);

        let expected = random_command_replies(&mut baseline);
        restarted.restart();
        prop_assert_eq!(&random_command_replies(&mut restarted), &expected);
        prop_assert_eq!(&random_command_replies(&mut oversized), &expected);
        prop_assert_eq!(restarted.engine.digest(), baseline.engine.digest());
    }

    #[test]
    fn follower_applying_payloads_matches_leader(
        batches in proptest::collection::vec(steps(), 1..4),
    ) {
        let mut leader = Session::new(7);
        let mut follower = Session::new(7);
        let mut leader_streams = Vec::new();
        for session in [&mut leader, &mut follower] {
            run(session, &["quoris.replication-stream".into(), "f".into()]);
        }
        let mut follower = follower.engine;
        for (batch, steps) in batches.iter().enumerate() {
            let stamp = Stamp { now_ms: leader.now_ms, seed: batch as u64, engine_version: VERSION };
            let mut payload = Vec::new();
            let requests: Vec<_> = steps.iter().map(|step| generate_request(&leader.engine, *step)).collect();
            let mut applying = leader.engine.begin_entry(stamp, Interests::default());
            for (index, request) in requests.iter().enumerate() {
                let db = (index / 10 % 3) as u16;
                let mut encoded = Vec::new();
                let argv: Vec<&[u8]> = request.iter().map(String::as_bytes).collect();
                encode_command(&mut encoded, argv.iter().copied());
                let mut spans = Vec::new();
                let mut offset = 0;
                let bytes: Vec<u8> = argv.concat();
                for arg in &argv {
                    spans.push(quoris_resp::Span { start: offset, len: arg.len() as u32 });
                    offset += arg.len() as u32;
                }
                let args = quoris_engine::Args::new(&bytes, &spans);
                let Ok((_, command)) = applying.engine().table().resolve_checked(&args) else { continue };
                if !matches!(command.run, Run::Write(..)) {
                    continue;
                }
                encode_command(&mut payload, [&b"SELECT"[..], db.to_string().as_bytes()].into_iter());
                payload.extend_from_slice(&encoded);
                let mut replies = Vec::new();
                let mut reply =
                    quoris_resp::Writer::new(&mut replies, quoris_resp::Protocol::Resp2);
                // A command that fails on the leader also fails on the follower.
                let _ = applying.run(db, command, args, &mut reply);
            }
            leader_streams.push(applying.finish().replication.take());
            let mut applying = follower.begin_entry(stamp, Interests::default());
            applying.run_payload(&payload).unwrap();
            let follower_stream = applying.finish().replication.take();
            prop_assert_eq!(Some(&follower_stream), leader_streams.last());
            prop_assert_eq!(follower.digest(), leader.engine.digest());
            leader.now_ms += 1500;
        }
        let restored = Engine::restore(&follower.snapshot()).expect("the snapshot should load");
        prop_assert_eq!(restored.digest(), leader.engine.digest());
    }
}
