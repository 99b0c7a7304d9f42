//! Crash faults: power loss, which discards unsynced data, and process kills, which do not.

use std::rc::Rc;

use super::{Fault, one_of, some_of};
use crate::random::Random;
use crate::stage::Stage;
use crate::theme::Shape;

/// These nodes lose power simultaneously.
#[derive(Debug)]
struct Crash(Vec<usize>);

/// Every shard leader loses power.
#[derive(Debug)]
struct CrashLeader;

/// A node loses power, provided that another node is the leader.
#[derive(Debug)]
struct CrashFollower(usize);

/// A node's process is killed. Its unsynced writes survive.
#[derive(Debug)]
struct Kill(usize);

pub fn crash_one(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    Rc::new(Crash(vec![one_of(random, shape.nodes())]))
}

pub fn crash_majority(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    Rc::new(Crash(some_of(random, shape.nodes(), shape.nodes() / 2 + 1)))
}

pub fn crash_all(_: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    Rc::new(Crash((0..shape.nodes()).collect()))
}

pub fn crash_leader(_: &mut Random, _: Shape) -> Rc<dyn Fault> {
    Rc::new(CrashLeader)
}

pub fn crash_follower(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    Rc::new(CrashFollower(one_of(random, shape.nodes())))
}

pub fn kill(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    Rc::new(Kill(one_of(random, shape.nodes())))
}

impl Fault for Crash {
    fn strike(&self, stage: &mut Stage) {
        self.0.iter().for_each(|at| stage.nodes.crash(&mut stage.sim, *at));
    }

    fn end(&self, stage: &mut Stage) {
        stage.nodes.restart_all(&mut stage.sim);
    }
}

impl Fault for CrashLeader {
    fn strike(&self, stage: &mut Stage) {
        for at in stage.nodes.leaders() {
            stage.note(&format!("crashing leader node{at}"));
            stage.nodes.crash(&mut stage.sim, at);
        }
    }

    fn end(&self, stage: &mut Stage) {
        stage.nodes.restart_all(&mut stage.sim);
    }
}

impl Fault for CrashFollower {
    fn strike(&self, stage: &mut Stage) {
        if stage.nodes.leaders().iter().any(|leader| *leader != self.0) {
            stage.nodes.crash(&mut stage.sim, self.0);
        }
    }

    fn end(&self, stage: &mut Stage) {
        stage.nodes.restart_all(&mut stage.sim);
    }
}

impl Fault for Kill {
    fn strike(&self, stage: &mut Stage) {
        stage.nodes.kill(&mut stage.sim, self.0);
    }

    fn end(&self, stage: &mut Stage) {
        stage.nodes.restart_all(&mut stage.sim);
    }
}
