//! The `server`, `cpu` and `modules` sections of `INFO`.

use std::fmt::Write as _;
use std::time::Duration;

use quoris_engine::REDIS_VERSION;

use super::facts::Facts;
use super::{Maybe, Section, fields, no_lines};

pub(super) const SECTION: Section = Section {
    name: "server",
    title: "Server",
    by_default: true,
    fields: SERVER,
    zeros: &["io_threads_active"],
    lines: listeners,
};

pub(super) const CPU: Section = Section {
    name: "cpu",
    title: "CPU",
    by_default: true,
    fields: TIMES,
    zeros: &[],
    lines: no_lines,
};

/// Always empty, as on a Redis without modules.
pub(super) const MODULES: Section = Section {
    name: "modules",
    title: "Modules",
    by_default: true,
    fields: &[],
    zeros: &[],
    lines: no_lines,
};

/// Redis's LRU clock counts seconds in 24 bits.
const LRU_CLOCK_MAX: u64 = (1 << 24) - 1;

fields! { SERVER:
    "redis_version" => |_| REDIS_VERSION,
    "quoris_version" => |_| env!("CARGO_PKG_VERSION"),
    "redis_git_sha1" => |_| "00000000",
    "redis_git_dirty" => |_| false,
    "redis_build_id" => |_| "0000000000000000",
    "redis_mode" => |facts| if facts.config.cluster_enabled() { "cluster" } else { "standalone" },
    "os" => |facts| facts.process.system(),
    "arch_bits" => |_| usize::BITS,
    "monotonic_clock" => |_| "POSIX clock_gettime",
    "multiplexing_api" => |_| if cfg!(target_os = "linux") { "epoll" } else { "kqueue" },
    "atomicvar_api" => |_| "c11-builtin",
    "gcc_version" => |_| "0.0.0",
    "process_id" => |facts| facts.process.id(),
    "process_supervised" => |_| "no",
    "run_id" => |facts| facts.gateway.identity.node.clone(),
    "tcp_port" => |facts| facts.gateway.ports.get().main(),
    "quoris_host_ports" => |facts| Maybe(facts.config.host_ports().map(|ports| format!("{}-{}", ports.start(), ports.end()))),
    "server_time_usec" => |facts| facts.now_us,
    "uptime_in_seconds" => |facts| facts.uptime_s(),
    "uptime_in_days" => |facts| facts.uptime_s() / 86400,
    "hz" => |facts| facts.config.hz(),
    "configured_hz" => |facts| facts.config.hz(),
    "lru_clock" => |facts| (facts.now_us / 1_000_000) & LRU_CLOCK_MAX,
    "executable" => |facts| facts.process.executable(),
    "config_file" => |facts| facts.config.file().map_or_else(String::new, |file| file.display().to_string()),
}

fields! { TIMES:
    "used_cpu_sys" => |facts| seconds(facts.cpu.system),
    "used_cpu_user" => |facts| seconds(facts.cpu.user),
    "used_cpu_sys_children" => |_| seconds(Duration::ZERO),
    "used_cpu_user_children" => |_| seconds(Duration::ZERO),
    "used_cpu_sys_main_thread" => |facts| seconds(facts.cpu.thread_system),
    "used_cpu_user_main_thread" => |facts| seconds(facts.cpu.thread_user),
}

fn listeners(facts: &Facts<'_>, out: &mut String) {
    let ports = facts.gateway.ports.get();
    let open =
        [("tcp", ports.plain), ("tls", ports.tls)].into_iter().filter(|(_, port)| *port != 0);
    for (number, (name, port)) in open.enumerate() {
        let _ = write!(out, "listener{number}:name={name}");
        for address in facts.config.bind() {
            let _ = write!(out, ",bind={address}");
        }
        let _ = write!(out, ",port={port}\r\n");
    }
}

fn seconds(time: Duration) -> Maybe<String> {
    Maybe(Some(format!("{:.6}", time.as_secs_f64())))
}
