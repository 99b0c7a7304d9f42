//! Selects the node that a command connects to: a positional argument or `--node`, then
//! `QUORIS_NODE`, then [`DEFAULT_NODE`]. Each is `HOST:PORT` or a URL.

use std::{slice, str::FromStr};

use clap::{Arg, ArgMatches, parser::ValueSource};
use percent_encoding::percent_decode_str;
use reqwest::Url;

use super::{
    ArgError, BackupCommand, Cli, Command, ConfigCommand, JobsCommand, LogCommand, Side,
    SiteCommand, UpgradeCommand,
};
use crate::{address::Address, endpoint::Endpoint};

/// As a hidden default, it only reserves a field that [`Cli::select_nodes`] must overwrite.
pub const DEFAULT_NODE: &str = "127.0.0.1:7400";
const DEFAULT_URL_PORT: u16 = 6379;

pub fn default_node() -> Endpoint {
    DEFAULT_NODE.parse().expect("the default is a valid address")
}

/// Parses a positional node. [`Cli::select_nodes`] applies the other parts of a URL.
pub fn endpoint(text: &str) -> Result<Endpoint, ArgError> {
    text.parse().map(|url: NodeUrl| Endpoint::seed(url.address))
}

/// The positional form of `--node`, for a command whose shared options hold the node.
pub fn positional() -> Arg {
    Arg::new("node").value_name("HOST:PORT").help("Any node of the cluster")
}

/// The global `--node`. It is not a field of [`Cli`], whose `Debug` output would show credentials.
pub fn option() -> Arg {
    Arg::new("node-option")
        .short('n')
        .long("node")
        .global(true)
        .value_name("HOST:PORT|URL")
        .help(
            "The node to connect to, by its cluster, standalone, Sentinel or admin port. A URL \
         is redis[s]://[[USER]:PASSWORD@]HOST[:PORT] [env: QUORIS_NODE]",
        )
        .help_heading(None)
}

struct NodeUrl {
    address: Address,
    access: Access,
}

#[derive(Default, PartialEq)]
struct Access {
    is_tls: bool,
    user: Option<String>,
    password: Option<String>,
}

impl NodeUrl {
    fn from_url(url: &Url) -> Option<Self> {
        let is_valid = matches!(url.scheme(), "redis" | "rediss")
            && url.path().bytes().skip(1).all(|byte| byte.is_ascii_digit())
            && url.query().or(url.fragment()).is_none();
        let decode = |text: &str| {
            (!text.is_empty()).then(|| percent_decode_str(text).decode_utf8_lossy().into_owned())
        };
        let access = Access {
            is_tls: url.scheme() == "rediss",
            user: decode(url.username()),
            password: url.password().and_then(decode),
        };
        let address = format!("{}:{}", url.host_str()?, url.port().unwrap_or(DEFAULT_URL_PORT));
        is_valid.then_some(Self { address: address.parse().ok()?, access })
    }
}

impl FromStr for NodeUrl {
    type Err = ArgError;

    fn from_str(text: &str) -> Result<Self, ArgError> {
        let node = if text.contains(['/', '@']) {
            Url::parse(text).ok().as_ref().and_then(Self::from_url)
        } else {
            text.parse().ok().map(|address| Self { address, access: Access::default() })
        };
        node.ok_or(ArgError::Expected(
            "HOST:PORT or redis[s]://[[USER]:PASSWORD@]HOST[:PORT], with special characters \
             percent-encoded, such as %2F for /",
        ))
    }
}

/// Returns the URL with credentials that ends `argument`, even if the URL is malformed.
pub fn secret_url(argument: &str) -> Option<&str> {
    let lowercase = argument.to_ascii_lowercase();
    let start = ["redis:/", "rediss:/"].iter().filter_map(|it| lowercase.find(it)).min()?;
    Some(&argument[start..]).filter(|url| url.contains(['@', '?']))
}

/// The purpose of the nodes to which a command connects first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRole {
    /// Finds the cluster.
    Seed,
    /// Finds a cluster whose keys it overwrites. Never taken from the environment.
    OverwrittenSeed,
    /// Changes these very nodes. Never taken from the environment, and has no default.
    Target,
    /// Uses at most the given port, so the cluster port is not looked up.
    Direct,
}

impl Command {
    /// Returns `None` if `--node` does not apply to the command.
    pub fn nodes_mut(&mut self) -> Option<(NodeRole, &mut [Endpoint])> {
        use NodeRole::{Direct, OverwrittenSeed, Seed, Target};
        let destination = |replaces| if replaces { OverwrittenSeed } else { Seed };
        let (role, node) = match self {
            Self::Create(args) => return Some((Target, &mut args.nodes)),
            Self::Drain(args) => return Some((Target, &mut args.nodes)),
            Self::Recover(args) => return Some((Target, &mut args.nodes)),
            Self::Site { command } => return Some(command.nodes_mut()),
            Self::Failover(args) => (Target, &mut args.node),
            Self::Restore(args) => (destination(args.replace), &mut args.node),
            Self::Import(args) => {
                (destination(args.copy.replace || args.copy.merge), &mut args.node)
            }
            Self::Ping(args) => (Direct, &mut args.node),
            Self::Repair(args) => (if args.accept_loss { Direct } else { Seed }, &mut args.node),
            Self::Status(args) | Self::Check(args) | Self::Doctor(args) => (Seed, &mut args.node),
            Self::Top(args) => (Seed, &mut args.node),
            Self::Export(args) => (Seed, &mut args.node),
            Self::Compare(args) => (Seed, &mut args.node),
            Self::AddNode(args) => (Seed, &mut args.options.node),
            Self::RemoveNode(args) => (Seed, &mut args.options.node),
            Self::ReplaceNode(args) => (Seed, &mut args.options.node),
            Self::AddShard(args) => (Seed, &mut args.options.node),
            Self::RemoveShard(args) => (Seed, &mut args.options.node),
            Self::Reshard(args) => (Seed, &mut args.options.node),
            Self::Rebalance(args) => (Seed, &mut args.options.node),
            Self::Colocate(args) => (Seed, &mut args.target.node),
            Self::Feed { command } => (Seed, &mut command.target_mut().node),
            Self::RotateSecret(args) => (Seed, &mut args.target.node),
            Self::Upgrade { command: UpgradeCommand::Finalize(args) } => {
                (Seed, &mut args.target.node)
            }
            Self::Config { command: ConfigCommand::Get(args) } => (Seed, &mut args.target.node),
            Self::Config { command: ConfigCommand::Set(args) } => (Seed, &mut args.target.node),
            Self::Log { command: LogCommand::Events(args) } => (Seed, &mut args.node),
            Self::Jobs(args) => match &mut args.command {
                None => (Seed, &mut args.target.node),
                Some(JobsCommand::List(target)) => (Seed, &mut target.node),
                Some(JobsCommand::Watch(jobs)) => (Seed, &mut jobs.target.node),
                Some(
                    JobsCommand::Pause(jobs)
                    | JobsCommand::Resume(jobs)
                    | JobsCommand::Cancel(jobs),
                ) => (Seed, &mut jobs.target.node),
            },
            Self::Backup(args) => match &mut args.command {
                None => (Seed, &mut args.node),
                Some(BackupCommand::Push(push)) => (Seed, &mut push.node),
                Some(_) => return None,
            },
            Self::Operate(_)
            | Self::Kubernetes { .. }
            | Self::Log { .. }
            | Self::Demo(_)
            | Self::Completions { .. }
            | Self::Man { .. } => return None,
        };
        Some((role, slice::from_mut(node)))
    }

    /// The nodes that the command adds to an existing cluster.
    pub fn new_nodes_mut(&mut self) -> &mut [Endpoint] {
        match self {
            Self::AddNode(args) => &mut args.nodes,
            Self::AddShard(args) => &mut args.nodes,
            Self::ReplaceNode(args) => slice::from_mut(&mut args.new),
            Self::Recover(args) => &mut args.new_shard,
            Self::Site { command: SiteCommand::Add(args) } => &mut args.nodes,
            Self::Site { command: SiteCommand::Promote(args) } => &mut args.recover.new_shard,
            _ => &mut [],
        }
    }
}

/// Returns the values that the command line gives for the argument `id`.
fn given<'a>(matches: &'a ArgMatches, id: &str) -> Vec<&'a str> {
    let values = matches.try_get_raw(id).ok().flatten();
    let values = values.filter(|_| matches.value_source(id) == Some(ValueSource::CommandLine));
    values.into_iter().flatten().filter_map(|value| value.to_str()).collect()
}

impl Cli {
    /// Stores the selected nodes in the command, and applies the credentials and scheme of their
    /// URLs. `matches` belongs to the innermost subcommand, whose positional nodes have the ID `node`.
    pub(super) fn select_nodes(
        &mut self,
        matches: &ArgMatches,
        variable: Option<&str>,
        secret_urls: &[&str],
    ) -> Result<(), ArgError> {
        let (mut texts, option) = (given(matches, "node"), given(matches, "node-option"));
        if let Command::Export(args) = &mut self.command
            && given(matches, "target").is_empty()
        {
            // The only positional argument is the target.
            let target = texts.pop().filter(|_| !option.is_empty() || variable.is_some());
            let target = target.and_then(|text| text.parse().ok());
            args.target = target.ok_or(ArgError::Expected("a node and TARGET:PORT"))?;
        }
        let has_both = !texts.is_empty() && !option.is_empty();
        if has_both && !matches!(self.command, Command::Drain(_) | Command::Failover(_)) {
            return Err(ArgError::Expected("either a positional node or --node, but not both"));
        }
        texts.extend(option);
        // Any other argument may be printed, or become a file name.
        if secret_urls.iter().any(|url| !texts.contains(url)) {
            return Err(ArgError::MisplacedUrl);
        }
        let Some((role, nodes)) = self.command.nodes_mut() else {
            return if texts.is_empty() { Ok(()) } else { Err(ArgError::UnusedNode) };
        };
        let urls: Vec<NodeUrl> = match (&texts[..], role, variable) {
            ([], NodeRole::Target, _) | ([], NodeRole::OverwrittenSeed, Some(_)) => {
                return Err(ArgError::ImplicitTarget);
            }
            ([], _, Some(text)) => {
                vec![text.parse().map_err(|it| ArgError::Variable(Box::new(it)))?]
            }
            _ => texts.into_iter().map(str::parse).collect::<Result<_, _>>()?,
        };
        for (node, url) in nodes.iter_mut().zip(&urls) {
            *node = Endpoint::seed(url.address.clone());
        }
        self.seed = urls.get(nodes.len()).map(|url| Endpoint::seed(url.address.clone()));
        self.uses_default_node = urls.is_empty();
        let mut accesses =
            urls.into_iter().map(|url| url.access).filter(|it| *it != Access::default());
        let access = accesses.next().unwrap_or_default();
        if accesses.any(|other| other != access) {
            return Err(ArgError::Expected("the same scheme and credentials in all URLs"));
        }
        self.apply_access(access, matches);
        Ok(())
    }

    /// A URL overrides the environment, but not the options.
    fn apply_access(&mut self, access: Access, matches: &ArgMatches) {
        let is_absent = |id| given(matches, id).is_empty();
        if (access.user.is_some() || access.password.is_some()) && is_absent("user") {
            self.user = access.user;
        }
        if access.password.is_some() && is_absent("password") && is_absent("password-file") {
            self.password.0 = access.password;
        }
        if access.is_tls && !self.tls.is_on {
            self.tls.is_on = self.tls.only == Some(Side::Redis);
            self.tls.only = (!self.tls.is_on).then_some(Side::Cluster);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str, variable: Option<&str>) -> Result<Cli, clap::Error> {
        let words = ["cluster-cli"].into_iter().chain(line.split(' '));
        Cli::from_arguments(&words.map(Into::into).collect::<Vec<_>>(), variable)
    }

    fn selected(line: &str, variable: Option<&str>) -> Option<String> {
        Some(parse(line, variable).ok()?.command.nodes_mut()?.1[0].to_string())
    }

    #[test]
    fn commands_select_their_node_in_the_same_ways() {
        // The commands, whether they take a positional node, and whether they read the variable.
        for (commands, is_positional, reads_variable) in [
            ("status,check,doctor,top,ping,log events,backup d,backup push d,repair d", true, true),
            ("restore d,import s:1,compare s:1,rebalance,rotate-secret", true, true),
            ("reshard --to A --count 1,upgrade finalize", true, true),
            ("add-node a:1,remove-node a:1,replace-node a:1 b:1,add-shard a:1", false, true),
            ("remove-shard A,colocate,config get a,config set a b,export t:1", false, true),
            ("feed list,feed create f --stream s,feed drop f", false, true),
            ("jobs,jobs list,jobs watch,jobs cancel --all", false, true),
            ("create,drain,failover,restore d --replace,import s:1 --replace", true, false),
            ("import s:1 --merge", true, false),
        ] {
            for command in commands.split(',') {
                let options = ["--node h:1", "-n h:1", "--node=redis://u:p@h:1"];
                let positional =
                    ["h:1", "rediss://u:p@h:1/0"].into_iter().filter(|_| is_positional);
                for form in options.into_iter().chain(positional) {
                    let line = format!("{command} {form}");
                    assert_eq!(selected(&line, Some("bad")).as_deref(), Some("h:1"), "{line}");
                }
                let node = selected(command, Some("redis://[::1]"));
                assert_eq!(node.as_deref(), reads_variable.then_some("[::1]:6379"), "{command}");
            }
        }
        for (line, expected) in [
            ("status", Some(DEFAULT_NODE)),
            ("rebalance", Some(DEFAULT_NODE)),
            ("--node h:1 jobs list", Some("h:1")),
            ("export h:1 --yes t:1", Some("h:1")),
            ("export h:1", None),
            ("drain", None),
            ("drain a:1 b:1 --node h:1", Some("a:1")),
            ("create a:1 --node h:1", None),
            ("recover --node h:1", None),
        ] {
            assert_eq!(selected(line, None).as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn default_node_is_distinguished_from_a_named_one() {
        for (line, variable, expected) in [
            ("status", None, true),
            ("status", Some(DEFAULT_NODE), false),
            ("status 127.0.0.1:7400", None, false),
            ("demo", None, false),
        ] {
            assert_eq!(parse(line, variable).expect(line).uses_default_node, expected, "{line}");
        }
    }

    #[test]
    fn url_supplies_credentials_and_tls_unless_options_do() {
        for (line, user, password, tls) in [
            ("status redis://:p%40ss@h", None, "p@ss", None),
            ("status rediss://u:p@h", Some("u"), "p", Some(Side::Cluster)),
            ("failover t:1 -n rediss://:p@h", None, "p", Some(Side::Cluster)),
            ("--user v status redis://u:p@h -a q", Some("v"), "q", None),
            ("-a q jobs list -n redis://u:p@h", Some("u"), "q", None),
        ] {
            let cli = parse(line, None).expect(line);
            let actual = (cli.user.as_deref(), cli.password.as_deref(), cli.tls.only);
            assert_eq!(actual, (user, Some(password), tls), "{line}");
        }
    }

    #[test]
    fn usage_errors_omit_credentials() {
        for line in [
            "status",
            "status redis://:hunter2@h:x",
            "status --node redis://:hunter2/@h",
            "status h:1 redis://:hunter2@h",
            "remove-node redis://:hunter2@h --node h:1",
            "backup redis://:hunter2@h h:1",
            "import redis://:hunter2@h",
            "create redis://:hunter2@a redis://:other@b",
        ] {
            let error = parse(line, Some("redis://:hunter2@")).expect_err(line).to_string();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn usage_errors_show_a_valid_form() {
        for (line, hint) in [
            ("status redis://:a/b@h", "percent-encoded"),
            ("recover -n h:1", "recover [OPTIONS] <HOST:PORT>..."),
            ("operate -n h:1", "operate [OPTIONS] <HOST:PORT>..."),
        ] {
            let error = parse(line, None).expect_err(line).to_string();
            assert!(error.contains(hint), "{error}");
        }
    }

    #[test]
    fn demo_starts_at_the_default_node_and_avoids_airplay_ports() {
        let command = parse("demo", None).expect("no argument is required").command;
        let Command::Demo(demo) = command else { panic!("expected the demo command") };
        assert_eq!(format!("127.0.0.1:{}", demo.port), DEFAULT_NODE);
        assert!(demo.port > 7100, "AirPlay on macOS uses ports 5000, 7000 and 7100");
    }

    #[test]
    fn demo_counts_replicas_like_create() {
        for (line, size) in [
            ("demo", 3),
            ("demo --replicas 0", 1),
            ("demo --replicas 4", 5),
            ("demo --nodes-per-shard 5", 5),
        ] {
            let command = parse(line, None).expect(line).command;
            assert!(matches!(command, Command::Demo(it) if it.nodes_per_shard == size), "{line}");
        }
    }
}
