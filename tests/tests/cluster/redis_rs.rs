//! The redis-rs cluster client: strings, pipelines and collections.

use quoris_tests::cluster::Cluster;
use redis::cluster::cluster_pipe;
use redis::{Commands as _, RedisResult};

use super::start_stable_cluster;
use super::writer::connect;

fn check_strings(cluster: &Cluster) {
    let mut connection = connect(cluster);
    for number in 0..300 {
        let reply: RedisResult<()> = connection.set(format!("rs:{number}"), number);
        reply.expect("the write succeeds");
    }
    for number in 0..300 {
        let found: Option<u32> = connection.get(format!("rs:{number}")).expect("the read succeeds");
        assert_eq!(found, Some(number));
    }
}

fn check_pipelines(cluster: &Cluster) {
    let mut connection = connect(cluster);
    let mut pipe = cluster_pipe();
    for number in 0..200 {
        pipe.set(format!("rs:pipe:{number}"), number).ignore();
        pipe.cmd("INCRBY").arg(format!("rs:pipe:{number}")).arg(1000);
    }
    let replies: Vec<u32> = pipe.query(&mut connection).expect("the pipeline succeeds");
    assert_eq!(replies, (1000..1200).collect::<Vec<_>>());
}

fn check_collections(cluster: &Cluster) {
    let mut connection = connect(cluster);
    let hash_added: usize =
        connection.hset("rs:hash", "field", "value").expect("the write succeeds");
    let zset_added: usize = connection.zadd("rs:board", "ann", 3.5).expect("the write succeeds");
    assert_eq!((hash_added, zset_added), (1, 1));
    let pairs: Vec<(String, String)> = connection.hgetall("rs:hash").expect("the read succeeds");
    assert_eq!(pairs, [("field".to_owned(), "value".to_owned())]);
    let score: f64 = connection.zscore("rs:board", "ann").expect("the read succeeds");
    assert_eq!(score, 3.5);
    let wrong_type: RedisResult<u32> = connection.incr("rs:hash", 1);
    assert_eq!(wrong_type.expect_err("INCR on a hash fails").code(), Some("WRONGTYPE"));
}

#[test]
fn redis_rs_works_with_cluster() {
    let cluster = &mut start_stable_cluster();
    check_strings(cluster);
    check_pipelines(cluster);
    check_collections(cluster);
}
