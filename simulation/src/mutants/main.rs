//! Mutation testing for the simulation: injects known bugs into a copy of the source, and verifies
//! that the simulation detects each.
//!
//! Each mutant removes something that safety or liveness depends on, and must cause a failing run
//! within [`SEEDS_MAX`] seeds. All mutants are compiled into one binary, and an environment variable
//! enables one of them (Untch, Offutt and Harrold, "Mutation Analysis Using Mutant Schemata", ISSTA
//! 1993). `make mutants` tests all of them; `make mutants MUTANTS=seal` tests those whose
//! description contains "seal".

mod table;

use std::collections::BTreeSet;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs};

use self::table::{MUTANTS, Mutant};

/// The number of seeds within which a mutant must be detected.
const SEEDS_MAX: u64 = 1000;

type AnyResult<T> = Result<T, Box<dyn Error>>;

fn main() -> AnyResult<ExitCode> {
    let filter = env::args().nth(1).unwrap_or_default();
    let binary = build(&write_mutated_copy()?)?;
    let selected = MUTANTS.iter().enumerate().filter(|(_, it)| it.description.contains(&filter));
    let (mut count, mut survivors) = (0, 0);
    for (number, mutant) in selected {
        let violation = find_violation(&binary, number, mutant)?;
        count += 1;
        survivors += usize::from(violation.is_none());
        let violation = violation.unwrap_or_else(|| format!("SURVIVED {SEEDS_MAX} seeds"));
        println!("{}\n    {violation:.200}", mutant.description);
    }
    println!("{survivors} of {count} mutants survived");
    Ok(if survivors == 0 && count > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the repository root.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Returns the name of the environment variable that enables a mutant.
fn variable(number: usize) -> String {
    format!("QUORIS_MUTANT_{number}")
}

/// Injects all mutants of `file` into its source code.
fn mutate(file: &str, mut code: String) -> String {
    for (number, mutant) in MUTANTS.iter().enumerate().filter(|(_, mutant)| mutant.file == file) {
        // Some crates are `no_std`.
        let is_enabled =
            format!("({{ extern crate std; std::env::var_os({:?}).is_some() }})", variable(number));
        let replacement =
            mutant.replacement.replace("ORIGINAL", mutant.original).replace("ENABLED", &is_enabled);
        code = code.replacen(mutant.original, &replacement, 1);
    }
    if file == "Cargo.toml" {
        // The copy shares the target directory, so that dependencies are built only once. With its
        // own version, its crates do not overwrite the real ones.
        let version = concat!("\nversion = \"", env!("CARGO_PKG_VERSION"));
        code = code.replacen(version, &format!("{version}-mutants"), 1);
    }
    code
}

/// Updates the mutated copy of the source tree and returns its path. Unchanged files are not
/// rewritten, so that Cargo does not rebuild them.
fn write_mutated_copy() -> AnyResult<PathBuf> {
    let (root, copy) = (root(), root().join("target/mutants"));
    let git_args = ["ls-files", "--cached", "--others", "--exclude-standard"];
    let listing = Command::new("git").args(git_args).current_dir(&root).output()?;
    let listing = String::from_utf8(listing.stdout)?;
    let files = listing.lines().filter(|file| root.join(file).exists());
    fs::create_dir_all(&copy)?;
    remove_files_except(&copy, &files.map(|file| copy.join(file)).collect())?;
    for file in listing.lines() {
        let (Ok(bytes), to) = (fs::read(root.join(file)), copy.join(file)) else { continue };
        let bytes = match String::from_utf8(bytes) {
            Ok(code) => mutate(file, code).into_bytes(),
            Err(binary) => binary.into_bytes(),
        };
        if !fs::read(&to).is_ok_and(|existing| existing == bytes) {
            fs::create_dir_all(to.parent().expect("a file has a parent directory"))?;
            fs::write(to, bytes)?;
        }
    }
    Ok(copy)
}

/// Removes the other files below `dir`. A module that has moved would otherwise be found twice.
fn remove_files_except(dir: &Path, kept: &BTreeSet<PathBuf>) -> AnyResult<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            remove_files_except(&path, kept)?;
        } else if !kept.contains(&path) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Builds `simulate` in `copy` and returns the path of the binary.
fn build(copy: &Path) -> AnyResult<PathBuf> {
    let target = root().join("target");
    let output = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["build", "--offline", "--profile", "sim", "-p", "quoris-simulation"])
        .args(["--bin", "simulate", "--target-dir"])
        .arg(&target)
        // The copy is nested in the repository, so Cargo would otherwise merge the flags of two
        // config files.
        .env("RUSTFLAGS", "--cfg tokio_unstable")
        .current_dir(copy)
        .output()?;
    if !output.status.success() {
        eprintln!("{}", String::from_utf8_lossy(&output.stderr));
        return Err("failed to build the mutants".into());
    }
    let binary = copy.join("simulate");
    fs::copy(target.join("sim/simulate"), &binary)?;
    Ok(binary)
}

/// Returns the first violation with the mutant enabled, or `None` if the mutant survived.
///
/// # Errors
/// Fails if the violation also occurs without the mutant.
fn find_violation(binary: &Path, number: usize, mutant: &Mutant) -> AnyResult<Option<String>> {
    let simulate = || {
        let mut command = Command::new(binary);
        command.args(mutant.arguments.split(' ')).args(["--no-shrink", "--failures", "1"]);
        command
    };
    let output =
        simulate().arg(format!("--seeds={SEEDS_MAX}")).env(variable(number), "").output()?;
    if output.status.success() {
        return Ok(None);
    }
    let stdout = String::from_utf8(output.stdout)?;
    let violation = stdout.lines().take(2).collect::<Vec<_>>().join(" ");
    let seed = violation.strip_prefix("seed ").and_then(|rest| rest.split(':').next());
    let seed = seed.ok_or_else(|| format!("unexpected output: {stdout}"))?;
    if !simulate().args(["--in-process", "--from", seed]).output()?.status.success() {
        return Err(format!("{} --from {seed} fails without a mutant", mutant.arguments).into());
    }
    Ok(Some(violation))
}

#[cfg(test)]
#[test]
fn every_mutant_matches_its_source_once() {
    for mutant in MUTANTS {
        let code =
            fs::read_to_string(root().join(mutant.file)).expect("failed to read the mutated file");
        assert_eq!(code.matches(mutant.original).count(), 1, "{}", mutant.description);
    }
}
