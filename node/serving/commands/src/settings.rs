//! Translates configuration directives into the options of the lower-level crates.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use quoris_bus::{Encryption, Timing};
use quoris_cluster::{ClusterOptions, LocalAddress};
use quoris_config::{self as config, AppendFsync, BusEncryption, Config, ValueError};
use quoris_consensus::{ArchiveOptions, CompactionLimits};
use quoris_env::Durability;
use quoris_gateway::Ports;
use quoris_shard::RedisFiles;
use quoris_topology::EndpointType;

/// `appendfsync`.
pub fn durability(config: &Config) -> Durability {
    match config.appendfsync() {
        AppendFsync::Always => Durability::Always,
        AppendFsync::EverySecond => Durability::EverySec,
        AppendFsync::Never => Durability::No,
    }
}

/// `cluster-node-timeout`. The election timeout is between half of it and all of it.
pub fn raft_timing(config: &Config) -> Timing {
    Timing::for_timeout(config.cluster_node_timeout())
}

/// `snapshot-log-bytes` and `repl-backlog-size`.
pub fn compaction_limits(config: &Config) -> CompactionLimits {
    CompactionLimits {
        snapshot_after: config.snapshot_log_bytes(),
        retained: config.repl_backlog_size(),
    }
}

/// `archive-dir` and the related directives.
pub fn archive_options(config: &Config) -> Option<ArchiveOptions> {
    Some(ArchiveOptions {
        dir: config.archive_dir()?.to_owned(),
        base_delay: config.archive_timeout(),
        backlog_bytes_max: config.archive_backlog_size(),
    })
}

/// The Redis RDB and AOF files in the data directory.
pub fn redis_files(config: &Config) -> RedisFiles {
    RedisFiles {
        dir: config.dir().to_owned(),
        rdb_name: config.dbfilename().to_owned(),
        aof_dir_name: config.appenddirname().to_owned(),
        aof_name: config.appendfilename().to_owned(),
        appendonly: config.explicit_value("appendonly").map(|_| config.appendonly()),
        load_truncated: config.aof_load_truncated(),
    }
}

/// Returns the cluster options for a node whose client listeners are bound to `ports`.
pub fn cluster_options(config: &Config, ports: Ports) -> ClusterOptions {
    let to_owned = |text: Option<&str>| text.map(str::to_owned);
    // Port 0 stands for the port that the operating system assigned, if any.
    let or_actual = |configured: u16| if config.port() == 0 { ports.plain } else { configured };
    ClusterOptions {
        is_enabled: config.cluster_enabled(),
        requires_join: config.cluster_require_join(),
        address: LocalAddress {
            host: to_owned(config.cluster_announce_ip()),
            hostname: to_owned(config.cluster_announce_hostname()),
            zone: to_owned(config.cluster_zone()),
            port: or_actual(config.announced_port()),
            bus_port: announced_bus_port(config, ports),
            tls_port: config.announced_tls_port(),
            bind: bind_addresses(config).unwrap_or_default().iter().map(|(ip, _)| *ip).collect(),
        },
        preferred_endpoint: match config.cluster_preferred_endpoint_type() {
            config::EndpointType::Ip => EndpointType::Ip,
            config::EndpointType::Hostname => EndpointType::Hostname,
            config::EndpointType::Unknown => EndpointType::UnknownEndpoint,
        },
        require_full_coverage: config.cluster_require_full_coverage(),
        balances_leaders: config.cluster_balance_leaders(),
        priority: config.replica_priority(),
        seeds: config.cluster_seeds().split_ascii_whitespace().map(str::to_owned).collect(),
    }
}

/// Returns the cluster bus port: `cluster-port`, or the client port plus 10000. If that overflows,
/// 10000 is subtracted instead, since a standalone node needs some bus port but not a particular
/// one.
pub fn cluster_bus_port(config: &Config, ports: Ports) -> u16 {
    const OFFSET: u16 = 10_000;
    let (configured, port) = (config.bus_port(), ports.main());
    let is_default = configured == config.main_port().wrapping_add(OFFSET);
    if is_default {
        port.checked_add(OFFSET).unwrap_or(port.wrapping_sub(OFFSET))
    } else {
        configured
    }
}

fn announced_bus_port(config: &Config, ports: Ports) -> u16 {
    match config.announced_bus_port() {
        configured if configured == config.bus_port() => cluster_bus_port(config, ports),
        configured => configured,
    }
}

/// `tls-cluster`. `encrypts` is the setting that the cluster was created with.
pub fn bus_encryption(config: &Config, encrypts: bool) -> Encryption {
    match config.tls_cluster() {
        BusEncryption::Inherited if encrypts => Encryption::On,
        BusEncryption::Inherited | BusEncryption::Off if config.tls_replication() => Encryption::On,
        BusEncryption::Inherited | BusEncryption::Off => Encryption::Off,
        BusEncryption::On => Encryption::On,
        BusEncryption::Required => Encryption::Required,
    }
}

/// Returns the `bind` addresses, each with whether it is optional (prefixed with `-`).
///
/// # Errors
/// Returns the first argument that is not a valid address.
pub fn bind_addresses(config: &Config) -> Result<Vec<(IpAddr, bool)>, ValueError> {
    config.bind().iter().map(|arg| parse_bind_address(arg)).collect()
}

fn parse_bind_address(arg: &str) -> Result<(IpAddr, bool), ValueError> {
    let (name, is_optional) = match arg.strip_prefix('-') {
        Some(name) => (name, true),
        None => (arg, false),
    };
    let address = match name {
        "*" => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        "::*" => IpAddr::from(Ipv6Addr::UNSPECIFIED),
        "localhost" => IpAddr::from(Ipv4Addr::LOCALHOST),
        _ => name.parse().map_err(|_| ValueError::BindAddress(arg.into()))?,
    };
    Ok((address, is_optional))
}

#[cfg(test)]
mod tests {
    use quoris_engine::Settings;

    use super::*;

    #[test]
    fn bind_accepts_redis_syntax() {
        let table = [
            ("127.0.0.1", Some(("127.0.0.1", false))),
            ("-::1", Some(("::1", true))),
            ("*", Some(("0.0.0.0", false))),
            ("-::*", Some(("::", true))),
            ("example", None),
        ];
        for (arg, expected) in table {
            let expected = expected.map(|(text, is_optional)| (text.parse().unwrap(), is_optional));
            assert_eq!(parse_bind_address(arg).ok(), expected, "{arg}");
        }
    }

    #[test]
    fn engine_and_directive_defaults_match() {
        let (config, settings) = (Config::default(), Settings::default());
        for name in Settings::NAMES {
            let Some(value) = settings.get(name) else { continue };
            assert_eq!(config.format_value(name), Some(value), "{name}");
        }
    }

    #[test]
    fn shard_setting_is_found_by_its_alias() {
        let config = Config::from_flags(&["--hash-max-ziplist-entries", "5", "--maxclients", "77"]);
        let config = config.expect("valid flags");
        let is_explicit = |name: &&str| config.explicit_value(name).is_some();
        let explicit: Vec<_> = Settings::NAMES.into_iter().filter(is_explicit).collect();
        assert_eq!(explicit, ["hash-max-listpack-entries"]);
    }

    #[test]
    fn default_node_timeout_gives_default_timing() {
        assert_eq!(raft_timing(&Config::default()), Timing::default());
    }
}
