//! The median latency of requests, in network round trips between nodes with default settings.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use quoris_resp::encode_command;
use tokio::time::{Instant, sleep};

use super::{run_until, set_bus_latency, start_cluster};
use crate::client::{connect, connect_to_gateway};
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;
use crate::system_clock::SystemClock;

/// Long enough that syncs and the links of clients hardly count.
const ROUND_TRIP_MS: u64 = 60;
const REQUESTS_PER_CLIENT: usize = 5;

const SET: &str = "SET ? value";
const MIXED: [&str; 4] = [SET, "PUBLISH channel message", "PING", "SELECT 0"];
const SCRIPT: &str = "EVAL return(redis.call('incr',KEYS[1])) 1 ?";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Endpoint {
    /// The cluster port of a leader.
    Leader,
    /// The standalone port of a follower.
    Follower,
}

#[derive(Clone, Debug)]
struct Case {
    endpoint: Endpoint,
    clients: u64,
    /// The commands of one pipeline. Each `?` stands for a random key.
    commands: Vec<String>,
    round_trips_max: f64,
}

fn case(endpoint: Endpoint, clients: u64, commands: &[&str], round_trips_max: f64) -> Case {
    let commands = commands.iter().map(ToString::to_string).collect();
    Case { endpoint, clients, commands, round_trips_max }
}

#[test]
fn requests_to_a_leader() {
    use Endpoint::Leader;
    check(
        1,
        &[
            case(Leader, 1, &["GET ?"], 0.1),
            case(Leader, 1, &[SET], 1.3),
            case(Leader, 50, &[SET], 1.3),
            case(Leader, 50, &["MULTI", SET, SET, "EXEC"], 1.3),
            case(Leader, 1, &[SCRIPT], 1.3),
            case(Leader, 50, &[SCRIPT], 2.0),
            case(Leader, 1, &[SET, "GET ?", SCRIPT].repeat(5), 1.3),
            case(Leader, 1, &MIXED.repeat(50), 1.5),
        ],
    );
}

#[test]
fn forwarded_requests() {
    use Endpoint::Follower;
    check(
        1,
        &[
            case(Follower, 1, &["GET ?"], 1.3),
            case(Follower, 50, &[SET], 2.4),
            case(Follower, 50, &[SCRIPT], 3.3),
            case(Follower, 1, &MIXED.repeat(50), 2.6),
        ],
    );
}

/// 20 MB take five round trips with the 4 MiB that TCP allows by default.
#[test]
fn large_replies_to_a_distant_gateway() {
    let fill = case(Endpoint::Follower, 1, &["SETRANGE large 100000 x"], 2.4);
    check(1, &[fill, case(Endpoint::Follower, 1, &["GET large"; 200], 8.0)]);
}

#[test]
fn requests_to_several_shards() {
    check(
        3,
        &[
            case(Endpoint::Follower, 1, &[&format!("MGET{}", " ?".repeat(30))], 2.5),
            case(Endpoint::Follower, 1, &["GET ?"; 100], 2.5),
            case(Endpoint::Follower, 1, &[SET; 100], 8.0),
        ],
    );
}

fn check(shards: usize, cases: &[Case]) {
    let clock = &SystemClock::simulate();
    let harness = &mut start_cluster(ClusterSpec { shards, ..ClusterSpec::ONE_SHARD });
    set_bus_latency(harness, Duration::from_millis(ROUND_TRIP_MS / 2));
    run_until(harness, clock, |it| it.admin_tasks_done() && it.nodes.leaders().len() == shards);
    let results = cases.iter().map(|case| (median_round_trips(harness, clock, case), case));
    let slow: Vec<_> = results.filter(|(median, case)| *median > case.round_trips_max).collect();
    assert!(slow.is_empty(), "{slow:#?}");
}

/// The clients are independent: each pauses for a random time before a request.
fn median_round_trips(harness: &mut Harness, clock: &SystemClock, case: &Case) -> f64 {
    let (leaders, latencies) = (harness.nodes.leaders(), Rc::new(RefCell::new(Vec::new())));
    let is_suitable = |node: &usize| leaders.contains(node) == (case.endpoint == Endpoint::Leader);
    let node = (0..harness.nodes.machines().len()).find(is_suitable).unwrap();
    let mut rng = Random::new(harness.sim.elapsed().as_millis() as u64);
    for client in 0..case.clients {
        let (case, latencies, mut rng) = (case.clone(), Rc::clone(&latencies), rng.fork(client));
        harness.spawn_admin_task(async move |admin| {
            let mut connection = match case.endpoint {
                Endpoint::Leader => connect(&admin.address(node)).await.unwrap(),
                Endpoint::Follower => connect_to_gateway(&admin.address(node)).await.unwrap(),
            };
            for _ in 0..REQUESTS_PER_CLIENT {
                sleep(rng.millis(0, 6 * ROUND_TRIP_MS)).await;
                let (request, sent_at) = (encode(&case.commands, &mut rng), Instant::now());
                let replies = connection.pipeline(&request, case.commands.len()).await.unwrap();
                assert!(replies.iter().all(|reply| reply.as_error().is_none()), "{replies:?}");
                latencies.borrow_mut().push(sent_at.elapsed());
            }
        });
    }
    run_until(harness, clock, Harness::admin_tasks_done);
    let mut latencies = latencies.take();
    latencies.sort_unstable();
    latencies[latencies.len() / 2].div_duration_f64(Duration::from_millis(ROUND_TRIP_MS))
}

fn encode(commands: &[String], rng: &mut Random) -> Vec<u8> {
    let mut request = Vec::new();
    for command in commands {
        let words = command.split(' ').map(|word| word.replace('?', &rng.next_u64().to_string()));
        encode_command(&mut request, words.collect::<Vec<_>>().iter().map(String::as_bytes));
    }
    request
}
