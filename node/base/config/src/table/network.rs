//! Directives for client listeners and authentication.

use super::{Group, I32, PORT};
use crate::choices::{Permission, StandaloneSpread};
use crate::directive::{Directive, Kind, choice, flag, integer, special, text};
use crate::validators;

pub(super) const GROUP: Group = Group {
    title: "Network and access",
    introduction: "Client listeners, timeouts and authentication.",
    directives: DIRECTIVES,
};

const DIRECTIVES: &[Directive] = &[
    integer("port", PORT, 6379, "TCP port for client connections.").node_local(),
    integer(
        "standalone-port",
        PORT,
        0,
        "TCP port for clients without cluster support. The node appears as one Redis primary \
         and forwards their commands to the leader. 0 disables it.",
    )
    .immutable()
    .node_local(),
    integer(
        "standalone-timeout",
        (100, I32.1),
        10_000,
        "Time in milliseconds for which a command on the standalone port waits for a leader. It \
         then gets an error that tells whether it may have been executed.",
    ),
    choice(
        "standalone-spread",
        StandaloneSpread::KEYWORDS,
        "address",
        "How a process with several `nodes` spreads the connections of a standalone port over \
         them: by the client's IP `address`, each `connection` in turn, or `no`.",
    ),
    integer(
        "sentinel-port",
        PORT,
        0,
        "TCP port for the Sentinel protocol, which tells clients a node whose `standalone-port` is \
         ready. 0 disables it.",
    )
    .immutable()
    .node_local(),
    integer(
        "sentinel-replica-port",
        PORT,
        0,
        "A second standalone port, which reports the role of a replica. Sentinel lists it for \
         clients that ask for one. 0 disables it.",
    )
    .immutable()
    .node_local(),
    text(
        "sentinel-announce-ports",
        "",
        "Ports that Sentinel reports in place of this node's standalone, replica and Sentinel ports, \
         as `port:announced` separated by spaces. Needed if a NAT or a container maps them.",
    )
    .validated_by(validators::port_mappings)
    .node_local(),
    text("sentinel-master-name", "mymaster", "The service name that Sentinel clients ask for.")
        .immutable(),
    text("sentinel-password", "", "Password of the Sentinel port; empty for none.").sensitive(),
    special(
        "bind",
        Kind::List { default: &["*", "-::*"], check: validators::bind, accumulates: false },
        "Addresses to listen on. `*` means all addresses. A `-` prefix marks an address as \
         optional, so the node starts even if it is unavailable.",
    )
    .node_local(),
    integer(
        "admin-port",
        PORT,
        0,
        "HTTP port for the dashboard, Prometheus `/metrics`, `/healthz` and `/readyz`. There \
         is one per process, on the `bind` addresses. 0 disables it.",
    )
    .immutable()
    .node_local(),
    integer("tcp-backlog", I32, 511, "Length of the TCP accept queue.")
        .immutable()
        .ignored("the backlog is always 1024, capped by the kernel limit"),
    integer(
        "tcp-keepalive",
        I32,
        300,
        "Idle time in seconds before TCP keepalive probes are sent to a client; 0 disables \
         them.",
    ),
    integer(
        "timeout",
        I32,
        0,
        "Idle time in seconds after which a client is disconnected; 0 for no limit.",
    ),
    flag("protected-mode", true, "Accept only local connections while no password is set.")
        .host_dependent(),
    text("requirepass", "", "Password that clients must send with `AUTH` or `HELLO`; empty for none.")
        .sensitive(),
    text(
        "requirepass-file",
        "",
        "File that contains the value of `requirepass` on a single line. Keeps the password off the command line and out of the configuration file.",
    )
    .immutable(),
    integer(
        "authentication-timeout",
        I32,
        10,
        "Seconds after which a connection that has never authenticated is closed; 0 for no limit.",
    ),
    choice(
        "enable-debug-command",
        Permission::KEYWORDS,
        "no",
        "Which clients may use `DEBUG`: none, all, or only local connections.",
    )
    .immutable(),
    choice(
        "enable-protected-configs",
        Permission::KEYWORDS,
        "no",
        "Which clients may change protected directives with `CONFIG SET`: none, all, or only \
         local connections.",
    )
    .immutable(),
    text(
        "unixsocket",
        "",
        "Unix domain socket of the process's first node, relative to `dir`. It behaves like \
         `standalone-port` if that is set, and otherwise like `port`.",
    )
    .immutable()
    .node_local(),
    special(
        "unixsocketperm",
        Kind::Octal { max: 0o777, default: 0 },
        "File mode of the Unix domain socket; 0 admits only the node's user.",
    )
    .immutable()
    .node_local(),
    text(
        "aclfile",
        "",
        "ACL file with one user per line, as an alternative to `user` lines.",
    )
    .immutable(),
    choice(
        "acl-pubsub-default",
        &["allchannels", "resetchannels"],
        "resetchannels",
        "Default pub/sub permissions of new users: all channels or none.",
    ),
];
