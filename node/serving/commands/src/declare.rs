//! Declarations of the commands that the node handles itself.

use std::rc::Rc;

use quoris_engine::command::ReadHandler;
use quoris_engine::spec::Spec;
use quoris_engine::{Args, Command, Result, Run};
use quoris_gateway::registry::DispatchRules;
pub use quoris_gateway::registry::{MultiRole, Pipelining, Requirement, Scope};
use quoris_gateway::session::{Origin, Session};
use quoris_gateway::{Gateway, Outcome};
use quoris_resp::Writer;

use crate::server::Server;

/// The context of a node command's handler.
pub struct NodeCx<'a> {
    pub server: &'a Rc<Server>,
    /// The server's gateway, which is all that connection commands need.
    pub gateway: &'a Rc<Gateway>,
    /// The calling client.
    pub session: &'a Rc<Session>,
}

impl NodeCx<'_> {
    /// Whether the client uses the standalone port of a cluster with other nodes.
    pub(crate) fn spans_nodes(&self) -> bool {
        self.session.is_standalone() && !self.gateway.cluster.view.is_single_node()
    }

    /// Whether the reply of a command for [all nodes](Scope::AllNodes) is the input of its merge rule.
    pub(crate) fn is_merged(&self) -> bool {
        self.spans_nodes() || matches!(self.session.origin, Origin::Peer)
    }

    /// Parks the connection while `run` completes the command. Unless it fails, it must call
    /// [`reply`](Self::reply).
    pub(crate) fn defer(
        &self,
        run: impl AsyncFnOnce(&NodeCx<'_>) -> Result + 'static,
    ) -> Result<Outcome> {
        let (server, session) = (Rc::clone(self.server), Rc::clone(self.session));
        Ok(Outcome::Async(Box::pin(async move {
            run(&NodeCx { server: &server, gateway: &server.gateway, session: &session }).await
        })))
    }

    /// Sends the reply of a [deferred](Self::defer) command, which thereby succeeds.
    pub(crate) fn reply(&self, write: impl FnOnce(&mut Writer<'_>)) -> Result {
        self.gateway.clients.reply(self.session, write);
        Ok(())
    }
}

/// Completes a command with the reply `OK`.
pub(crate) fn reply_ok(reply: &mut Writer<'_>) -> Result<Outcome> {
    reply.ok();
    Ok(Outcome::Done)
}

/// A handler of a node command.
pub type Handler = fn(&mut NodeCx<'_>, Args<'_>, &mut Writer<'_>) -> Result<Outcome>;

/// A handler that always writes its reply at once.
pub type InfallibleHandler = fn(&NodeCx<'_>, Args<'_>, &mut Writer<'_>);

#[derive(Clone, Copy)]
pub(crate) enum AnyHandler {
    General(Handler),
    Infallible(InfallibleHandler),
}

impl AnyHandler {
    pub(crate) fn run(
        self,
        cx: &mut NodeCx<'_>,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result<Outcome> {
        match self {
            AnyHandler::General(run) => run(cx, args, reply),
            AnyHandler::Infallible(run) => {
                run(cx, args, reply);
                Ok(Outcome::Done)
            }
        }
    }
}

/// A command that runs in the node, outside the engine.
#[derive(Clone, Copy)]
pub struct NodeCommand {
    pub command: Command,
    pub(crate) handlers: Handlers,
    pub(crate) rules: DispatchRules,
}

/// The implementation of a [`NodeCommand`].
#[derive(Clone, Copy)]
pub(crate) enum Handlers {
    One(Scope, AnyHandler),
    /// The engine runs it.
    Engine,
    /// The subcommands, and the handler for a call without a subcommand.
    Container(&'static [NodeCommand], Option<(Scope, Handler)>),
}

impl NodeCommand {
    /// A command without subcommands.
    pub const fn new(scope: Scope, spec: Spec, run: Handler) -> Self {
        Self::ordinary(&spec, Run::Node, Handlers::One(scope, AnyHandler::General(run)))
    }

    /// A command without subcommands that neither fails nor waits.
    pub const fn infallible(scope: Scope, spec: Spec, run: InfallibleHandler) -> Self {
        Self::ordinary(&spec, Run::Node, Handlers::One(scope, AnyHandler::Infallible(run)))
    }

    /// A command that only has subcommands; see [`subcommands!`](crate::subcommands).
    pub const fn container(spec: Spec, subs: Subcommands) -> Self {
        let handlers = Handlers::Container(subs.node_commands, None);
        Self::ordinary(&spec.arity(-2), Run::Container(subs.commands), handlers)
    }

    /// A subcommand that reads the data like a command of the engine, and is routed like one.
    pub const fn reading(spec: Spec, run: ReadHandler) -> Self {
        spec.assert_complete();
        Self::ordinary(&spec, Run::Read(run), Handlers::Engine)
    }

    const fn ordinary(spec: &Spec, run: Run, handlers: Handlers) -> Self {
        NodeCommand {
            command: Command { spec: *spec, run },
            handlers,
            rules: DispatchRules::ORDINARY,
        }
    }

    #[must_use]
    pub const fn multi_role(mut self, role: MultiRole) -> Self {
        self.rules.multi_role = role;
        self
    }

    #[must_use]
    pub const fn pipelining(mut self, pipelining: Pipelining) -> Self {
        self.rules.pipelining = pipelining;
        self
    }

    #[must_use]
    pub const fn requirement(mut self, requirement: Requirement) -> Self {
        self.rules.requirement = Some(requirement);
        self
    }

    /// Sets the handler for a container that is called without a subcommand.
    #[must_use]
    pub const fn with_default_handler(mut self, scope: Scope, run: Handler) -> Self {
        if let Handlers::Container(_, default_handler) = &mut self.handlers {
            *default_handler = Some((scope, run));
            self.command.spec.arity = -1;
        }
        self
    }
}

/// The subcommands of a container, made by [`subcommands!`](crate::subcommands).
#[derive(Clone, Copy)]
pub struct Subcommands {
    /// Their declarations, in the order of `node_commands`.
    pub commands: &'static [Command],
    /// Their declarations and handlers.
    pub node_commands: &'static [NodeCommand],
}

/// Extracts the engine-level declarations from node commands.
pub const fn declarations<const N: usize>(node_commands: &[NodeCommand; N]) -> [Command; N] {
    let mut commands = [node_commands[0].command; N];
    let mut index = 0;
    while index < N {
        commands[index] = node_commands[index].command;
        index += 1;
    }
    commands
}

/// Lists the subcommands of a container: `subcommands![ID, LIST]`.
#[macro_export]
macro_rules! subcommands {
    ($($sub:expr),+ $(,)?) => {{
        const SUBCOMMAND_COUNT: usize = [$(stringify!($sub)),+].len();
        static NODE_COMMANDS: [$crate::declare::NodeCommand; SUBCOMMAND_COUNT] = [$($sub),+];
        static COMMANDS: [::quoris_engine::Command; SUBCOMMAND_COUNT] =
            $crate::declare::declarations(&NODE_COMMANDS);
        $crate::declare::Subcommands { commands: &COMMANDS, node_commands: &NODE_COMMANDS }
    }};
}
