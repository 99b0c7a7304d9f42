//! Declarations of the commands that the node handles itself.

use std::rc::Rc;

use quoris_engine::command::ReadHandler;
use quoris_engine::spec::Spec;
use quoris_engine::{Args, Command, Result, Run};
use quoris_gateway::session::Session;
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

/// A handler of a node command.
pub type Handler = fn(&mut NodeCx<'_>, Args<'_>, &mut Writer<'_>) -> Result<Outcome>;

/// A command that runs in the node, outside the engine.
#[derive(Clone, Copy)]
pub struct NodeCommand {
    pub command: Command,
    pub(crate) handlers: Handlers,
}

/// The implementation of a [`NodeCommand`].
#[derive(Clone, Copy)]
pub(crate) enum Handlers {
    One(Handler),
    /// The engine runs it.
    Engine,
    /// The subcommands, and the handler for a call without a subcommand.
    Container(&'static [NodeCommand], Option<Handler>),
}

impl NodeCommand {
    /// A command without subcommands.
    pub const fn new(spec: Spec, run: Handler) -> Self {
        NodeCommand { command: Command { spec, run: Run::Node }, handlers: Handlers::One(run) }
    }

    /// A command that only has subcommands; see [`subcommands!`](crate::subcommands).
    pub const fn container(spec: Spec, subs: Subcommands) -> Self {
        NodeCommand {
            command: Command { spec, run: Run::Container(subs.commands) },
            handlers: Handlers::Container(subs.node_commands, None),
        }
    }

    /// A subcommand that reads the data like a command of the engine, and is routed like one.
    pub const fn reading(spec: Spec, run: ReadHandler) -> Self {
        NodeCommand { command: Command { spec, run: Run::Read(run) }, handlers: Handlers::Engine }
    }

    /// Sets the handler for a container that is called without a subcommand.
    #[must_use]
    pub const fn with_default_handler(mut self, run: Handler) -> Self {
        if let Handlers::Container(_, default_handler) = &mut self.handlers {
            *default_handler = Some(run);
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

/// Declares the subcommands of a container: `subcommands!(CLIENT_SUBS: 2 = [ID, LIST]);`.
#[macro_export]
macro_rules! subcommands {
    ($name:ident: $count:literal = [$($sub:expr),+ $(,)?]) => {
        const $name: $crate::declare::Subcommands = {
            static NODE_COMMANDS: [$crate::declare::NodeCommand; $count] = [$($sub),+];
            static COMMANDS: [::quoris_engine::Command; $count] =
                $crate::declare::declarations(&NODE_COMMANDS);
            $crate::declare::Subcommands { commands: &COMMANDS, node_commands: &NODE_COMMANDS }
        };
    };
}
