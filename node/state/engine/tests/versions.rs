//! A command sees the engine version of its log entry, not that of the release.

use quoris_engine::spec::{Group, Spec};
use quoris_engine::{Args, Command, Engine, Interests, Run, Seeds, Settings, Stamp, VERSION};
use quoris_resp::{Protocol, Writer};

const NEXT: u32 = VERSION + 1;

static GATED: Command = Command {
    spec: Spec::new("gated", Group::Generic, "0.1.0", "Reports whether a new behavior is enabled."),
    run: Run::Write(|cx, _, reply| {
        reply.integer(cx.supports(NEXT).into());
        Ok(())
    }),
};

#[test]
fn behavior_follows_the_version_of_the_entry() {
    let mut engine = Engine::new(Settings::default(), Seeds { hash: [1; 16] });
    for (engine_version, expected) in [(VERSION, b":0\r\n"), (NEXT, b":1\r\n")] {
        let (stamp, mut reply) = (Stamp { now_ms: 1, seed: 1, engine_version }, Vec::new());
        let mut entry = engine.begin_entry(stamp, Interests::default());
        entry
            .run(0, &GATED, Args::new(b"", &[]), &mut Writer::new(&mut reply, Protocol::Resp2))
            .unwrap();
        drop(entry.finish());
        assert_eq!(reply, expected);
        assert_eq!(Engine::restore(&engine.snapshot()).unwrap().last_stamp(), stamp);
    }
}

#[test]
fn digest_covers_the_version() {
    let [current, next] = [VERSION, NEXT].map(|engine_version| {
        let mut engine = Engine::new(Settings::default(), Seeds { hash: [1; 16] });
        let stamp = Stamp { now_ms: 1, seed: 1, engine_version };
        drop(engine.begin_entry(stamp, Interests::default()).finish());
        engine.digest()
    });
    assert_ne!(current, next);
}
