//! Runs the target that `FUZZ_TARGET` names under libFuzzer, or lists the targets if it is not set.
//! If `FUZZ_SEEDS` names a directory, the target's seeds are written there first.
#![no_main]

use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs, process};

use libfuzzer_sys::{fuzz_mutator, fuzz_target, fuzzer_mutate};
use quoris_fuzz::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let Ok(name) = env::var("FUZZ_TARGET") else {
        TARGETS.iter().for_each(|target| println!("{}", target.name));
        process::exit(0);
    };
    Target::named(&name)
});

fn write_seeds(target: &Target) {
    let Some(dir) = env::var_os("FUZZ_SEEDS") else { return };
    for (number, seed) in (target.seeds)().iter().enumerate() {
        fs::write(Path::new(&dir).join(number.to_string()), seed).expect("failed to write a seed");
    }
}

fuzz_target!(init: write_seeds(&TARGET), |input: &[u8]| {
    (TARGET.check)(input);
});

fuzz_mutator!(|data: &mut [u8], size: usize, max_size: usize, seed: u32| {
    // One mutation in four is left to libFuzzer, which knows the operands of comparisons.
    let mutate = TARGET.mutate.filter(|_| !seed.is_multiple_of(4));
    match mutate.map(|mutate| mutate(&data[..size], seed.into())) {
        Some(mutated) if (1..=max_size).contains(&mutated.len()) => {
            data[..mutated.len()].copy_from_slice(&mutated);
            mutated.len()
        }
        _ => fuzzer_mutate(data, size, max_size),
    }
});
