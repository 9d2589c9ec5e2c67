//! Differential test of the ZooKeeper listener against ZooKeeper. Both servers get the same random requests, and every
//! reply, stat and event is compared in order.
//!
//! `QUORATE_DIFFERENTIAL_STEPS` and `QUORATE_DIFFERENTIAL_SEED` set the length and the seed, which is printed.
//! `QUORATE_DIFFERENTIAL_LOG` names a file that receives all requests. `differences` lists the deliberate differences.

mod ask;
mod compare;
mod connection;
mod differences;
mod servers;
mod world;

use std::{
    env,
    io::{self, Write as _},
    str::FromStr,
};

use anyhow::{Context, Result, ensure};
use quorate_integration::peers;

use self::{
    servers::{Reaping, Server},
    world::World,
};

/// The default number of steps.
const STEPS: usize = 3000;

/// The default seed is fixed so that CI is deterministic. To search for differences, use other seeds and more steps.
const SEED: u64 = 1;

fn setting<T: FromStr>(name: &str, default: T) -> T {
    env::var(name).ok().map_or(default, |text| text.parse().ok().expect("the variable holds a number"))
}

fn compare(reaping: Reaping, steps: usize, start: impl Fn() -> Result<[Server; 2]>) -> Result<()> {
    let seed = setting("QUORATE_DIFFERENTIAL_SEED", SEED);
    let [first, second] = start()?;
    let say = |text: String| {
        // The test harness would capture the output of `eprintln!`.
        let _ = writeln!(io::stderr(), "{text}");
    };
    say(format!("{} against {}, reaping {reaping:?}: {steps} steps with seed {seed}", first.name, second.name));
    let mut world = World::new([&first, &second], reaping, seed)?;
    let outcome = world.run(steps);
    say(format!("seed {seed}, reaping {reaping:?}: compared {:?}", world.counts));
    outcome.with_context(|| format!("QUORATE_DIFFERENTIAL_SEED={seed} QUORATE_DIFFERENTIAL_STEPS={}", all_steps()))?;
    // The default run must cover every kind of outcome. Other seeds and shorter runs may miss some.
    let is_gate = (seed, all_steps()) == (SEED, STEPS);
    ensure!(!is_gate || world.counts.covers_all(reaping), "incomplete coverage: {:?}", world.counts);
    Ok(())
}

fn all_steps() -> usize {
    setting("QUORATE_DIFFERENTIAL_STEPS", STEPS)
}

/// Runs with reaping have fewer steps, because they wait for each node to be reaped.
fn reaping_steps() -> usize {
    all_steps() / 10
}

/// Checks that the comparison itself reports no false differences.
#[test]
fn zookeeper_does_not_differ_from_itself() {
    let peer = peers::find(peers::ZOOKEEPER);

    for (reaping, steps) in [(Reaping::Soon, reaping_steps()), (Reaping::Never, all_steps())] {
        compare(reaping, steps, || Ok([Server::zookeeper(&peer, reaping)?, Server::zookeeper(&peer, reaping)?]))
            .unwrap_or_else(|error| panic!("{error:#}"));
    }
}

#[test]
fn quorate_does_not_differ_from_zookeeper() {
    let peer = peers::find(peers::ZOOKEEPER);

    for (reaping, steps) in [(Reaping::Soon, reaping_steps()), (Reaping::Never, all_steps())] {
        compare(reaping, steps, || Ok([Server::zookeeper(&peer, reaping)?, Server::quorate(reaping)?]))
            .unwrap_or_else(|error| panic!("{error:#}"));
    }
}
