//! Lists the subcommands by task in `--help`. clap has headings only for options.

use clap::Command;

const GROUPS: &[(&str, &[&str])] = &[
    ("Setup", &["demo", "create", "operate", "kubernetes"]),
    ("Inspection", &["status", "check", "doctor", "top", "log", "ping"]),
    ("Membership", &["add-node", "remove-node", "replace-node", "add-shard", "remove-shard"]),
    ("Slot", &["reshard", "rebalance", "colocate", "jobs"]),
    ("Maintenance", &["failover", "drain", "config", "feed", "rotate-secret", "upgrade"]),
    ("Backup and recovery", &["backup", "restore", "recover", "repair", "site"]),
    ("Redis migration", &["import", "export", "compare"]),
    ("Shell", &["completions", "man"]),
];

pub fn group_subcommands(command: Command) -> Command {
    let styles = command.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let mut lines = vec!["{about-with-newline}\n{usage-heading} {usage}".to_owned()];
    for (group, names) in GROUPS {
        lines.push(format!("\n{header}{group} commands:{header:#}"));
        lines.extend(names.iter().filter_map(|name| {
            let about = command.find_subcommand(name)?.get_about()?;
            Some(format!("  {literal}{name:<14}{literal:#} {about}"))
        }));
    }
    lines.push(format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}"));
    command.help_template(lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn help_lists_every_subcommand_once() {
        let help = group_subcommands(Cli::command()).render_help().to_string();
        for name in Cli::command().get_subcommands().map(Command::get_name) {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name} in {help}");
        }
    }
}
