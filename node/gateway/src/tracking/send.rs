//! Delivery of invalidation messages.

use std::rc::Rc;

use quoris_resp::{Protocol, Writer};

use crate::gateway::Gateway;
use crate::session::{Ending, Session};

/// The channel on which a RESP2 redirect target receives invalidations.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// The keys to invalidate.
pub(super) enum Stale<'a> {
    Keys(&'a [&'a [u8]]),
    Everything,
}

impl Stale<'_> {
    fn write(&self, reply: &mut Writer<'_>) {
        match self {
            Stale::Keys(keys) => {
                reply.array(keys.len());
                keys.iter().for_each(|key| reply.bulk(key));
            }
            Stale::Everything => reply.null(),
        }
    }
}

/// Sends an invalidation to a client or to its redirect target.
pub(super) fn tell(gateway: &Gateway, session: &Rc<Session>, stale: &Stale<'_>) {
    let redirect = session.tracking.borrow().as_ref().map_or(0, |track| track.redirect);
    if redirect == 0 {
        // RESP2 has no push messages, so it needs a redirect.
        if session.protocol.get() == Protocol::Resp3 {
            push(gateway, session, stale);
        }
        return;
    }
    let other = gateway.sessions.get(redirect).filter(|other| other.ending() != Ending::Now);
    match other {
        None => complain(gateway, session, redirect),
        Some(other) if other.protocol.get() == Protocol::Resp3 => push(gateway, &other, stale),
        Some(other) if other.is_subscriber.get() => gateway.reply(&other, |reply| {
            reply.push(3);
            reply.bulk(b"message");
            reply.bulk(CHANNEL);
            stale.write(reply);
        }),
        Some(_) => {}
    }
}

fn push(gateway: &Gateway, session: &Rc<Session>, stale: &Stale<'_>) {
    gateway.reply(session, |reply| {
        reply.push(2);
        reply.bulk(b"invalidate");
        stale.write(reply);
    });
}

/// Reports that the redirect target has disconnected, so the client can no longer trust its cache.
fn complain(gateway: &Gateway, session: &Rc<Session>, redirect: u64) {
    if let Some(track) = &mut *session.tracking.borrow_mut() {
        track.is_broken = true;
    }
    if session.protocol.get() == Protocol::Resp3 {
        gateway.reply(session, |reply| {
            reply.push(2);
            reply.bulk(b"tracking-redir-broken");
            reply.integer(redirect as i64);
        });
    }
}
