//! Recovers a cluster by doing what `cluster-cli doctor` advises, and nothing else.
//!
//! Suggested commands run as printed, with `--yes` for the prompt and a node in place of
//! `NEW:PORT`. Two kinds of advice are prose: to restart nodes, and to run `recover` with the new
//! addresses of all nodes.

use std::net::SocketAddr;

use anyhow::Result;
use fastrand::Rng;

use super::cli::Cli;
use super::deployment::{Deployment, State};
use super::faults::Damage;
use super::random_delay;
use super::topology::{Topology, items, string};

pub const PLACEHOLDER: &str = "NEW:PORT";

#[derive(Debug)]
pub struct Finding {
    /// Whether the cluster is healthy in spite of it.
    pub is_optional: bool,
    pub text: String,
    explanation: String,
    /// The arguments of the suggested `cluster-cli` command.
    pub command: Option<String>,
}

/// Runs `doctor`. Returns `None` if no member answered.
pub fn diagnose(deployment: &mut Deployment) -> Result<Option<Vec<Finding>>> {
    let Some(report) = deployment.inspect("doctor")? else { return Ok(None) };
    let findings = items(&report["findings"]).iter().map(|finding| Finding {
        is_optional: finding["severity"] == "advice",
        text: string(&finding["text"]),
        explanation: string(&finding["explanation"]),
        command: finding["command"].as_str().map(|command| {
            let arguments = command.strip_prefix("cluster-cli ").expect("it names the program");
            // `jobs` has no prompt.
            format!("{arguments}{}", if arguments.starts_with("jobs ") { "" } else { " --yes" })
        }),
    });
    Ok(Some(findings.collect()))
}

/// The operator who follows the advice after one fault.
pub struct Recovery<'a> {
    pub cli: &'a Cli,
    pub deployment: &'a mut Deployment,
    pub damage: &'a Damage,
    pub rng: &'a mut Rng,
}

impl Recovery<'_> {
    /// Follows the advice about the damage while other commands may be running.
    pub fn repair_damage(&mut self) -> Result<()> {
        let has_crashed = !self.deployment.addresses(State::Crashed).is_empty();
        if has_crashed || self.damage.lost.is_some() || self.damage.has_moved_all {
            let findings = diagnose(self.deployment)?.unwrap_or_default();
            self.follow(&findings, self.damage.lost.as_slice())?;
        }
        Ok(())
    }

    /// Follows one round of advice. Returns the topology if there is nothing left to do: `check`
    /// succeeds, no slot is migrating, and every member runs at its recorded address. While
    /// migrations are throttled, only the faults are repaired.
    pub fn try_finish(&mut self, is_throttled: bool) -> Result<Option<Topology>> {
        let Some(findings) = diagnose(self.deployment)? else { return Ok(None) };
        if is_throttled || findings.iter().any(|finding| !finding.is_optional) {
            let mut replaceable = self.deployment.addresses(State::InUse);
            replaceable.extend(self.deployment.addresses(State::Retired));
            self.follow(&findings, &replaceable)?;
            return Ok(None);
        }
        // Other optional advice changes the layout, and is an operation of its own.
        let mut commands = findings.iter().filter_map(|finding| finding.command.as_ref());
        let is_due = |line: &&String| {
            ["jobs ", "drain ", "rotate-secret "].iter().any(|command| line.starts_with(command))
        };
        if let Some(line) = commands.find(is_due) {
            self.cli.run(line)?;
            return Ok(None);
        }
        if self.deployment.jobs()?.values().any(|state| state != "moved" && state != "cancelled") {
            return Ok(None);
        }
        let topology = self.deployment.topology()?;
        let has_current_addresses =
            topology.members().all(|it| self.deployment.find_running(&it.id) == Some(it.address));
        let seed = self.deployment.seed();
        let Some(seed) = seed.filter(|_| has_current_addresses) else {
            return Ok(None);
        };
        Ok((self.cli.run(&format!("check {seed}"))?.code == Some(0)).then_some(topology))
    }

    /// Acts on the findings. Only the members at the addresses in `replaceable` are replaced.
    fn follow(&mut self, findings: &[Finding], replaceable: &[SocketAddr]) -> Result<()> {
        let problems = || findings.iter().filter(|finding| !finding.is_optional);
        for Finding { text, explanation, .. } in problems() {
            self.cli.note(format_args!("doctor: {text}"));
            let advice = format!("{text} {explanation}");
            for address in self.deployment.addresses(State::Crashed) {
                let names = [address.to_string(), self.deployment.id_at(address)];
                if advice.contains("Restart") && names.iter().any(|name| advice.contains(name)) {
                    self.deployment.restart(address);
                }
            }
        }
        if self.damage.has_moved_all
            && problems().any(|it| it.explanation.contains("changed their addresses"))
        {
            self.reconnect_nodes()?;
        }
        // An interrupted `add-shard` can leave a shard whose node has not joined, and has its own ID.
        let mut commands = problems().filter_map(|finding| finding.command.as_ref());
        if let Some(command) = commands.find(|command| command.starts_with("remove-shard "))
            && problems().any(|finding| finding.explanation.contains(" ID "))
        {
            return self.run_advised(command);
        }
        for finding in problems() {
            let is_subject = |address: &&SocketAddr| finding.text.starts_with(&address.to_string());
            let (Some(command), Some(subject)) =
                (&finding.command, replaceable.iter().find(is_subject))
            else {
                continue;
            };
            // The advice applies to a member that is "permanently lost", not to a slow one.
            let is_retired = self.deployment.addresses(State::Retired).contains(subject);
            if is_retired || finding.explanation.contains(" ID ") {
                let is_in_place = !is_retired && self.rng.bool();
                let new = if is_in_place { *subject } else { self.deployment.take_spare() };
                // The other findings are out of date afterwards.
                return self.run_advised(&command.replace(PLACEHOLDER, &new.to_string()));
            }
        }
        Ok(())
    }

    /// Runs an advised command, and sometimes kills it. If it fails, the next round decides.
    fn run_advised(&mut self, line: &str) -> Result<()> {
        if self.rng.u8(..4) > 0 {
            return self.cli.run(line).map(drop);
        }
        let process = self.cli.spawn(line);
        std::thread::sleep(random_delay(self.rng) / 4);
        drop(process);
        self.cli.note("the advised command is killed");
        Ok(())
    }

    /// Runs `recover` with the current address of every running member.
    fn reconnect_nodes(&mut self) -> Result<()> {
        // A member that is not named would be declared lost.
        if !self.deployment.addresses(State::Crashed).is_empty() {
            return Ok(());
        }
        let topology = self.deployment.topology()?;
        let members = topology.members().filter_map(|it| self.deployment.find_running(&it.id));
        let addresses: Vec<String> = members.map(|address| address.to_string()).collect();
        self.run_advised(&format!("recover {} --yes", addresses.join(" ")))
    }
}
