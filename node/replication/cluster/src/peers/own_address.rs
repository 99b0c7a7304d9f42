//! This node's address in the topology. Once a node has joined, no other node changes it.
//!
//! The recorded address may differ permanently from the configured one, for example behind NAT. So
//! only the [parts](AddressPart) whose configuration has changed are announced. That a part has
//! changed is persisted before it is announced: otherwise a node that crashed after the commit and
//! restarted with its former configuration would mistake the recorded value for a translation.
//!
//! A node without `cluster-announce-ip` does not know its host. Each ping states the address it was
//! sent to, and the node adopts that host when no peer reaches it at the recorded one any more. A
//! recorded DNS name is never replaced by an IP address.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use quoris_bus::Timing;
use quoris_storage::{Meta, MetaError};
use quoris_topology::{Address, Change, Node};
use tokio::time::Instant;

use crate::local::bootstrap_config;
use crate::local::options::{AddressPart, LocalAddress};
use crate::topology::proposals::Proposer;
use crate::topology::view::ClusterView;

/// Metadata key of [`AddressState::changed`].
const CHANGED_KEY: &[u8] = b"cluster/address-changes";

struct AddressState {
    /// The configured address at the time the topology was last known to be up to date.
    baseline: Option<Address>,
    /// The parts that have differed from `baseline` at any time since.
    changed: BTreeSet<AddressPart>,
    /// The host at which peers have found this node, until the topology has it.
    discovered: Option<IpAddr>,
    /// Since when pings have arrived only at hosts other than the announced one.
    dialed_elsewhere_since: Option<Instant>,
}

impl AddressState {
    fn load(meta: &Meta, local: &LocalAddress) -> Result<Self, MetaError> {
        let baseline = bootstrap_config::last_local_address(meta);
        let changed = meta.get(CHANGED_KEY).and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let changed = changed.unwrap_or_default();
        let mut state = Self { baseline, changed, discovered: None, dialed_elsewhere_since: None };
        state.track_changes(meta, local)?;
        Ok(state)
    }

    /// Must be called before a new configuration takes effect.
    fn track_changes(&mut self, meta: &Meta, local: &LocalAddress) -> Result<(), MetaError> {
        let Some(baseline) = &self.baseline else { return Ok(()) };
        let previous_count = self.changed.len();
        self.changed.extend(local.changes_since(baseline));
        if self.changed.len() == previous_count {
            return Ok(());
        }
        meta.put_durable(
            CHANGED_KEY,
            &serde_json::to_vec(&self.changed).expect("the address parts serialize as JSON"),
        )
    }

    /// Makes `local` the baseline, now that the topology reflects it.
    fn set_baseline(&mut self, meta: &Meta, local: Address) -> Result<(), MetaError> {
        self.discovered = None;
        if self.baseline.as_ref() != Some(&local) {
            bootstrap_config::store_local_address(meta, &local)?;
            self.baseline = Some(local);
        }
        if !self.changed.is_empty() {
            meta.delete(CHANGED_KEY)?;
            self.changed.clear();
        }
        Ok(())
    }
}

/// Keeps this node's address in the topology up to date.
pub(crate) async fn sync_recorded_address(own_address: Rc<OwnAddress>) {
    let mut changes = own_address.view.changes();
    // The address of the latest proposal that completed.
    let mut proposed = None;
    loop {
        changes.borrow_and_update();
        let address = own_address.address();
        let is_current = || own_address.address() == address;
        let is_recorded = || own_address.recorded_address().as_ref() == Some(&address);
        if own_address.view.is_formed() && own_address.recorded_address().is_some() {
            // After a change, a matching local copy proves nothing: the log may hold a proposal
            // from before the restart that has not been applied here yet.
            let must_propose = !own_address.state.borrow().changed.is_empty()
                && proposed.as_ref() != Some(&address);
            if must_propose || !is_recorded() {
                let node = own_address.view.local_id();
                let change = Change::SetAddress { node, address: address.clone() };
                own_address
                    .proposer
                    .propose_with_retry(&change, || {
                        is_current() && (must_propose || !is_recorded())
                    })
                    .await;
                proposed = is_current().then(|| address.clone());
            }
            if is_current() && is_recorded() {
                let local = own_address.view.options().address.to_address();
                let result = own_address.state.borrow_mut().set_baseline(&own_address.meta, local);
                if let Err(error) = result {
                    tracing::warn!(%error, "failed to store the node's address");
                }
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// The address that this node announces to its cluster.
pub(crate) struct OwnAddress {
    view: Rc<ClusterView>,
    proposer: Rc<Proposer>,
    meta: Arc<Meta>,
    timing: Timing,
    state: RefCell<AddressState>,
}

impl OwnAddress {
    pub(crate) fn load(
        view: Rc<ClusterView>,
        proposer: Rc<Proposer>,
        meta: Arc<Meta>,
        timing: Timing,
    ) -> Result<Self, MetaError> {
        let state = RefCell::new(AddressState::load(&meta, &view.options().address)?);
        Ok(Self { view, proposer, meta, timing, state })
    }

    /// Must be called before a new configuration takes effect.
    pub(crate) fn prepare_change(&self, local: &LocalAddress) {
        if let Err(error) = self.state.borrow_mut().track_changes(&self.meta, local) {
            tracing::warn!(%error, "failed to store the node's address");
        }
    }

    /// The address that this node announces.
    pub(crate) fn address(&self) -> Address {
        let (state, options) = (self.state.borrow(), self.view.options());
        let recorded = self.recorded_address();
        let changed = state.baseline.is_some().then_some(&state.changed);
        let mut address = options.address.resolve(changed, recorded.as_ref());
        if let Some(host) = state.discovered.filter(|_| options.address.host.is_none()) {
            address.host = host.to_string();
        }
        address
    }

    fn recorded_address(&self) -> Option<Address> {
        self.view.topology().node(self.view.local_id()).map(Node::address)
    }

    /// A peer has reached this node at the IP address `dialed`, or by name if `None`.
    pub(crate) fn on_dialed(&self, dialed: Option<IpAddr>) {
        let local = &self.view.options().address;
        let announced = self.address().host.parse::<IpAddr>().ok().filter(|_| local.host.is_none());
        let mut state = self.state.borrow_mut();
        let Some((dialed, announced)) = dialed
            .zip(announced)
            .filter(|(dialed_host, announced_host)| dialed_host != announced_host)
        else {
            state.dialed_elsewhere_since = None;
            return;
        };
        // A peer on the same machine may use loopback, which would be useless to the others.
        let is_local_only = announced.is_loopback() || local.bind.iter().all(IpAddr::is_loopback);
        if dialed.is_loopback() && !is_local_only {
            return;
        }
        let since = *state.dialed_elsewhere_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= self.timing.ping_interval() * 2 {
            tracing::info!(old = %announced, new = %dialed, "peers reach this node at a new address");
            (state.discovered, state.dialed_elsewhere_since) = (Some(dialed), None);
            self.view.notify_change();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use quoris_storage::{MemoryDisk, Meta};

    use super::*;

    #[test]
    fn a_change_is_remembered_after_a_restart_with_the_former_configuration() {
        let meta = Meta::open(MemoryDisk::new().mount(), Path::new("meta")).unwrap();
        let local_at = |port| LocalAddress { port, bus_port: 17000, ..LocalAddress::default() };
        bootstrap_config::store_local_address(&meta, &local_at(7000).to_address()).unwrap();
        AddressState::load(&meta, &local_at(7001)).unwrap();

        let mut state = AddressState::load(&meta, &local_at(7000)).unwrap();
        let recorded = local_at(7001).to_address();
        assert_eq!(local_at(7000).resolve(Some(&state.changed), Some(&recorded)).port, 7000);

        state.set_baseline(&meta, local_at(7000).to_address()).unwrap();
        assert!(AddressState::load(&meta, &local_at(7000)).unwrap().changed.is_empty());
    }
}
