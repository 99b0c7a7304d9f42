//! `CLUSTER SECRET`: this node's part in a rotation of the cluster secret.

use quoris_cluster::RotationStep;
use quoris_engine::spec::{integer, one_of, string, token};
use quoris_engine::{Args, CommandError, Result, error};
use quoris_gateway::Outcome;
use quoris_resp::{Writer, parse_i64};

use super::{extension_spec, failure, require_cluster};
use crate::declare::{NodeCommand, NodeCx, Requirement, Scope, reply_ok};

const INVALID_VERSION: CommandError = CommandError::fixed("ERR Invalid secret version");
const NOT_SEALED: CommandError =
    CommandError::fixed("TRYAGAIN the secret is not sealed with this node's CLUSTER PLANKEY");

/// `CLUSTER SECRET STATUS | ACCEPT version sealed-secret | PRESENT version | RETIRE version`
pub(super) const SECRET: NodeCommand = NodeCommand::new(
    Scope::Refused,
    extension_spec("secret", "Performs one phase of a cluster secret rotation on this node.")
        .redis_difference("Not in Redis: `cluster-cli rotate-secret` sends it.")
        .sub_args(&[
            one_of(
                "action",
                &[
                    token("status", "STATUS"),
                    token("accept", "ACCEPT"),
                    token("present", "PRESENT"),
                    token("retire", "RETIRE"),
                ],
            ),
            integer("version").optional(),
            string("sealed-secret").optional(),
        ])
        .secrets(|args| (4..args.len()).collect()),
    secret,
)
.requirement(Requirement::Repair);

fn secret(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let cluster = require_cluster(cx)?;
    let step = match (&*args.keyword(2), args.len()) {
        (b"status", 3) => {
            let (presented, accepted) = cluster.view.bootstrap_config().secret_versions();
            reply.map(2);
            reply.bulk(b"presented");
            reply.integer(presented as i64);
            reply.bulk(b"accepted");
            reply.array(accepted.len());
            accepted.into_iter().for_each(|version| reply.integer(version as i64));
            return Ok(Outcome::Done);
        }
        (b"accept", 5) => RotationStep::Accept(
            cluster.membership.plan_key().decode_secret(&args[4]).ok_or(NOT_SEALED)?,
        ),
        (b"present", 4) => RotationStep::Present,
        (b"retire", 4) => RotationStep::Retire,
        _ => return Err(error::SYNTAX),
    };
    let version = parse_i64(&args[3]).and_then(|version| u64::try_from(version).ok());
    let result = cluster.rotate_secret(version.ok_or(INVALID_VERSION)?, step);
    result.map_err(failure)?;
    reply_ok(reply)
}
