//! The state of a *proxy*: the session that represents some gateway's client on the leader.

use std::cell::RefCell;
use std::rc::Rc;

use quoris_forwarding::leader;

pub struct Proxy {
    pub(crate) gateway_id: quoris_types::RaftId,
    pub(crate) stream: Rc<RefCell<leader::Stream>>,
    pub(crate) state: RefCell<leader::Proxy>,
}

impl Proxy {
    /// Calls a method of its state machine that needs the stream.
    #[inline]
    pub(crate) fn with<T>(
        &self,
        call: impl FnOnce(&mut leader::Proxy, &mut leader::Stream) -> T,
    ) -> T {
        call(&mut self.state.borrow_mut(), &mut self.stream.borrow_mut())
    }

    /// Whether its stream is open.
    #[inline]
    pub(crate) fn is_attached(&self) -> bool {
        !self.stream.borrow().is_closed()
    }
}
