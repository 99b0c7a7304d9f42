//! `CLUSTER` subcommands that edit a node's local cluster state in Redis. Each is rejected
//! with an error that names the alternative.

use quoris_engine::spec::{Arg, Spec, integer, one_of, string, token};
use quoris_engine::{CommandError, Result};
use quoris_gateway::Outcome;

use super::{admin_spec, require_cluster};
use crate::declare::{NodeCommand, NodeCx, Scope};

/// Declares subcommands that always fail: `NAME = spec => "error reply";`.
macro_rules! unsupported_commands {
    ($($(#[$doc:meta])* $name:ident = $spec:expr => $text:literal;)*) => {
        $($(#[$doc])* pub(super) const $name: NodeCommand =
            NodeCommand::new(Scope::Refused, $spec, |cx, _, _| reject(cx, CommandError::fixed($text)));)*
    };
}

fn reject(cx: &NodeCx<'_>, error: CommandError) -> Result<Outcome> {
    require_cluster(cx)?;
    Err(error)
}

const SLOTS: &[Arg] = &[integer("slot").multiple()];
const RANGES: &[Arg] =
    &[quoris_engine::spec::block("range", &[integer("start-slot"), integer("end-slot")])
        .multiple()];

const fn unsupported_spec(
    name: &'static str,
    since: &'static str,
    summary: &'static str,
    args: &'static [Arg],
) -> Spec {
    admin_spec(name, since, summary)
        .sub_args(args)
        .redis_difference("Always rejected; the error names the alternative.")
}

unsupported_commands! {
    /// `CLUSTER ADDSLOTS slot [slot …]`
    ADDSLOTS = unsupported_spec("addslots", "3.0.0", "Not supported: slots are assigned when the cluster is created.", SLOTS)
        => "ERR slots are assigned when the cluster is created: use cluster-cli create, or \
         cluster-cli reshard to migrate them";
    /// `CLUSTER ADDSLOTSRANGE start-slot end-slot [start-slot end-slot …]`
    ADDSLOTSRANGE = unsupported_spec("addslotsrange", "7.0.0", "Not supported: slots are assigned when the cluster is created.", RANGES)
        => "ERR slots are assigned when the cluster is created: use cluster-cli create, or \
         cluster-cli reshard to migrate them";
    /// `CLUSTER DELSLOTS slot [slot …]`
    DELSLOTS = unsupported_spec("delslots", "3.0.0", "Not supported: slots can only be migrated.", SLOTS)
        => "ERR every slot must have an owner: migrate it with cluster-cli reshard";
    /// `CLUSTER DELSLOTSRANGE start-slot end-slot [start-slot end-slot …]`
    DELSLOTSRANGE = unsupported_spec("delslotsrange", "7.0.0", "Not supported: slots can only be migrated.", RANGES)
        => "ERR every slot must have an owner: migrate it with cluster-cli reshard";
    /// CLUSTER FLUSHSLOTS
    FLUSHSLOTS = unsupported_spec("flushslots", "3.0.0", "Not supported: slots can only be migrated.", &[])
        => "ERR every slot must have an owner: migrate it with cluster-cli reshard";
    /// CLUSTER SETSLOT slot IMPORTING | MIGRATING | NODE | STABLE
    SETSLOT = unsupported_spec(
        "setslot",
        "3.0.0",
        "Not supported: slots migrate atomically.",
        &[
            integer("slot"),
            one_of("subcommand", &[
                string("importing").after("IMPORTING"),
                string("migrating").after("MIGRATING"),
                string("node").after("NODE"),
                token("stable", "STABLE"),
            ]),
        ],
    ) => "ERR slots migrate atomically, not key by key: use cluster-cli reshard";
    /// CLUSTER SET-CONFIG-EPOCH config-epoch
    SET_CONFIG_EPOCH = unsupported_spec(
        "set-config-epoch",
        "3.0.0",
        "Not supported: the topology group manages epochs.",
        &[integer("config-epoch")],
    ) => "ERR epochs are managed by the topology group and cannot be set";
    /// CLUSTER BUMPEPOCH
    BUMPEPOCH = unsupported_spec("bumpepoch", "3.0.0", "Not supported: the topology group manages epochs.", &[])
        => "ERR epochs are managed by the topology group and cannot be advanced manually";
    /// CLUSTER REPLICATE node-id
    REPLICATE = unsupported_spec(
        "replicate",
        "3.0.0",
        "Not supported: a node cannot change its shard.",
        &[string("node-id")],
    ) => "ERR a node cannot change its shard: add nodes to a shard with cluster-cli add-node";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arities_match_redis() {
        let table = [
            (&ADDSLOTS, -3),
            (&ADDSLOTSRANGE, -4),
            (&DELSLOTS, -3),
            (&DELSLOTSRANGE, -4),
            (&FLUSHSLOTS, 2),
            (&SETSLOT, -4),
            (&SET_CONFIG_EPOCH, 3),
            (&BUMPEPOCH, 2),
            (&REPLICATE, 3),
        ];
        for (command, arity) in table {
            let spec = &command.command.spec;
            assert_eq!(spec.arity, arity, "{}", spec.name);
        }
    }
}
