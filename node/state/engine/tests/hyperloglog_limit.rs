//! `hll-sparse-max-bytes` determines when a `HyperLogLog` becomes dense. The setting is part of the
//! replicated state.

use quoris_engine::{Engine, Seeds, Settings};

use crate::support::reply::Reply;
use crate::support::session::Session;

fn session_with_sparse_limit(sparse_bytes_max: u64) -> Session {
    let mut session = Session::new(1);
    let settings =
        Settings { hyperloglog_sparse_bytes_max: sparse_bytes_max, ..Settings::default() };
    session.engine = Engine::new(settings, Seeds { hash: [1; 16] });
    session
}

#[test]
fn becomes_dense_above_limit_with_same_count() {
    let (mut small, mut large) = (session_with_sparse_limit(100), session_with_sparse_limit(3000));
    for number in 0..60_u32 {
        let element = number.to_le_bytes();
        for session in [&mut small, &mut large] {
            session.call(&[b"PFADD", b"key", &element]);
        }
    }
    let call = |session: &mut Session, args: &[&[u8]]| session.call(args);
    let encoding: &[&[u8]] = &[b"PFDEBUG", b"ENCODING", b"key"];
    assert_eq!(call(&mut small, encoding), Reply::Simple("dense".into()));
    assert_eq!(call(&mut large, encoding), Reply::Simple("sparse".into()));
    let count: &[&[u8]] = &[b"PFCOUNT", b"key"];
    assert_eq!(call(&mut small, count), call(&mut large, count));
}
