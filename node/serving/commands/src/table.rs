//! Builds the gateway's command table, and runs the handlers of its entries.

use std::rc::Rc;

use futures::future::LocalBoxFuture;
use quoris_engine::spec::{DataScope, Traits};
use quoris_engine::{Args, Engine, Result};
use quoris_gateway::registry::{DispatchRules, Registry};
use quoris_gateway::session::Session;
use quoris_gateway::{NodeCommands, Outcome, node_error};
use quoris_resp::Writer;
use quoris_script::LuaHost;
use quoris_shard_api::CommandInfo;

use crate::all_nodes;
use crate::declare::{AnyHandler, Handlers, NodeCommand, NodeCx, Scope};
use crate::handlers::FAMILIES;
use crate::handlers::function::change_functions;
use crate::handlers::script::{self, NODE_SUBCOMMANDS};
use crate::handlers::search;
use crate::server::Server;

/// Returns the table of all commands, and the node's handler for each of its entries.
pub(crate) fn build() -> (Registry, Vec<Option<AnyHandler>>) {
    let commands = node_commands()
        .map(|node| (&node.command, matches!(node.handlers, Handlers::Container(_, Some(_)))));
    let mut handlers = Vec::new();
    let registry = Registry::new(commands, |info| {
        let (declared, handler) = find_handler(info).unzip();
        handlers.push(handler);
        declared
    });
    (registry, handlers)
}

/// Returns the table of all commands.
///
/// # Examples
///
/// A lookup resolves subcommands, checks the arity and locates the keys for routing:
///
/// ```
/// use quoris_engine::Args;
/// use quoris_shard_api::Keys;
///
/// let registry = quoris_commands::registry();
/// let find = |request: &str| {
///     let (mut spans, mut bytes) = (Vec::new(), Vec::new());
///     quoris_resp::split_words(request.as_bytes(), &mut spans, &mut bytes).unwrap();
///     registry.find(&Args::new(&bytes, &spans)).map(|entry| (entry.full_name(), entry.keys))
/// };
///
/// assert_eq!(find("GET user:1"), Some(("get".to_owned(), Keys::One(1))));
/// assert_eq!(find("CONFIG GET maxmemory"), Some(("config|get".to_owned(), Keys::None)));
/// assert_eq!(find("GET"), None);
/// ```
pub fn registry() -> Registry {
    build().0
}

/// Equips a standalone engine, outside any node, to run scripts.
pub fn host_scripts(engine: &mut Engine) {
    engine.set_catalog(Rc::clone(registry().catalog()));
    engine.set_script_host(Box::new(LuaHost::new()));
}

fn node_commands() -> impl Iterator<Item = &'static NodeCommand> {
    FAMILIES.iter().copied().flatten()
}

/// Returns the node's handler for a command or subcommand, or `None` if only the engine runs it.
fn find_handler(info: &CommandInfo) -> Option<((Scope, DispatchRules), AnyHandler)> {
    let (container, spec) = (info.container, &info.command.spec);
    let (scope, rules, handler) = match spec.scope {
        Some(DataScope::Libraries) => {
            (Scope::ClusterSetting, DispatchRules::ORDINARY, AnyHandler::General(change_functions))
        }
        Some(DataScope::Node) => {
            let listed =
                NODE_SUBCOMMANDS.iter().find(|it| (Some(it.0), it.1) == (container, spec.name));
            let &(.., scope, handler) = listed.expect("the node has a handler for the subcommand");
            (scope, script::RULES, AnyHandler::General(handler))
        }
        _ => {
            let top_level = container.unwrap_or(spec.name);
            let mut node = node_commands().find(|node| node.command.spec.name == top_level)?;
            if let (Handlers::Container(subcommands, _), Some(_)) = (node.handlers, container) {
                node = subcommands.iter().find(|it| it.command.spec.name == spec.name)?;
            }
            match node.handlers {
                Handlers::One(scope, handler) => (scope, node.rules, handler),
                Handlers::Container(_, Some((scope, run))) => {
                    (scope, node.rules, AnyHandler::General(run))
                }
                Handlers::Container(_, None) | Handlers::Engine => return None,
            }
        }
    };
    Some(((scope, rules), handler))
}

impl NodeCommands for Server {
    fn run(
        self: Rc<Self>,
        command_index: u16,
        session: &Rc<Session>,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result<Outcome> {
        let cx = &mut NodeCx { server: &self, gateway: &self.gateway, session };
        let handler = self.handlers[usize::from(command_index)].expect("the command has a handler");
        let entry = self.gateway.registry.entry(command_index);
        if let Some(node) = self.gateway.sibling_for(entry, session) {
            return all_nodes::run_on_sibling(cx, entry, node, args);
        }
        match entry.scope {
            Scope::Refused if session.is_standalone() => Err(node_error::CLUSTER_DISABLED),
            Scope::AllNodes(merge) if cx.spans_nodes() => {
                all_nodes::run(cx, command_index, handler, merge, args)
            }
            _ => handler.run(cx, args, reply),
        }
    }

    fn run_on_other_nodes<'a>(
        self: Rc<Self>,
        command_index: u16,
        session: &'a Rc<Session>,
        args: Args<'a>,
        output: &'a mut Vec<u8>,
    ) -> LocalBoxFuture<'a, Result<Outcome>> {
        let handler = self.handlers[usize::from(command_index)].expect("the command has a handler");
        Box::pin(async move {
            let mut cx = NodeCx { server: &self, gateway: &self.gateway, session };
            let entry = self.gateway.registry.entry(command_index);
            match entry.scope {
                Scope::AllNodes(merge) => {
                    all_nodes::run_queued(&mut cx, command_index, (handler, merge), args, output)
                        .await
                }
                _ => all_nodes::run_queued_on_sibling(&cx, entry, args, output).await,
            }
        })
    }

    fn prepare_for_exec(
        self: Rc<Self>,
        command_index: u16,
    ) -> Option<LocalBoxFuture<'static, Result>> {
        let entry = self.gateway.registry.entry(command_index);
        if !entry.has_trait(Traits::NEEDS_PEER_REPORTS) {
            return None;
        }
        Some(Box::pin(async move {
            self.peer_reports.refresh(&self.gateway).await;
            Ok(())
        }))
    }

    fn drop_indexes(self: Rc<Self>, ids: Vec<u64>) -> LocalBoxFuture<'static, Result> {
        Box::pin(async move { search::definitions::drop_all(&self, &ids).await })
    }
}

#[cfg(test)]
mod tests {
    use quoris_resp::split_words;

    use super::*;

    fn find_name(registry: &Registry, line: &str) -> Option<String> {
        let (mut spans, mut buffer) = (Vec::new(), Vec::new());
        split_words(line.as_bytes(), &mut spans, &mut buffer).expect("balanced quotes");
        registry.find(&Args::new(&buffer, &spans)).map(|entry| entry.full_name())
    }

    #[test]
    fn lookup_cache_does_not_affect_results() {
        let registry = registry();
        let table = [
            ("GET a", Some("get")),
            ("GET a", Some("get")),
            ("GET", None),
            ("get a", Some("get")),
            ("SET a b", Some("set")),
            ("GETRANGE a 0 1", Some("getrange")),
            ("GETRANGE a 0 1", Some("getrange")),
            ("nosuch", None),
            ("\"\"", None),
            ("\"\"", None),
            ("GET a", Some("get")),
            ("quoris.expire a", None),
        ];
        for (line, expected) in table {
            assert_eq!(find_name(&registry, line).as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn declarations_find_password_arguments() {
        let registry = registry();
        let table: &[(&str, &[usize])] = &[
            ("AUTH secret", &[1]),
            ("auth default secret", &[1, 2]),
            ("HELLO 3 AUTH default secret SETNAME x", &[3, 4]),
            ("hello 3 setname x", &[]),
            ("hello 3 auth", &[]),
            ("MIGRATE host 1 key 0 9 COPY AUTH secret KEYS auth x", &[8]),
            ("migrate host 1 key 0 9 auth2 me secret", &[7, 8]),
            ("migrate host 1 key 0 9 auth", &[]),
            ("config set maxclients 9 REQUIREPASS secret", &[5]),
            ("config set hz 1 requirepass", &[]),
            ("ACL SETUSER al on >secret", &[2, 3, 4]),
            ("acl deluser al", &[2]),
            ("cluster secret accept 1 sealed", &[4]),
            ("acl cat read", &[]),
            ("set auth secret", &[]),
        ];
        for (request, expected) in table {
            let (mut spans, mut buffer) = (Vec::new(), Vec::new());
            split_words(request.as_bytes(), &mut spans, &mut buffer).expect("balanced quotes");
            let args = Args::new(&buffer, &spans);
            let secrets = registry.find(&args).expect(request).command.spec.secrets;
            assert_eq!(secrets.map(|find| find(&args)).unwrap_or_default(), *expected, "{request}");
        }
    }

    #[test]
    fn command_index_is_the_position_in_the_registry() {
        let registry = registry();
        for (index, entry) in registry.entries().iter().enumerate() {
            assert_eq!(entry.command_index as usize, index, "{}", entry.full_name());
        }
    }
}
