//! A push message for many clients, encoded at most once per protocol version.

use std::rc::Rc;

use quoris_resp::{Protocol, Writer};

use crate::gateway::Gateway;
use crate::session::{Ending, Session};

/// Upper bound on the RESP framing of one element.
const FRAME: usize = 16;

/// The publishing client. Messages to it are buffered, so that they follow its command's reply.
pub(crate) struct Own<'a> {
    /// The client ID.
    pub(crate) id: u64,
    pub(crate) messages: &'a mut Vec<u8>,
}

/// A push message of bulk strings.
pub(crate) struct Message<'a> {
    words: &'a [&'a [u8]],
    /// The RESP2 and RESP3 encodings, built on first use.
    forms: [Vec<u8>; 2],
}

impl<'a> Message<'a> {
    pub(crate) fn new(words: &'a [&'a [u8]]) -> Self {
        Message { words, forms: [Vec::new(), Vec::new()] }
    }

    fn form(&mut self, protocol: Protocol) -> &[u8] {
        let form = &mut self.forms[protocol as usize];
        if form.is_empty() {
            let bytes: usize = self.words.iter().map(|word| word.len() + FRAME).sum();
            form.reserve(bytes + FRAME);
            let mut writer = Writer::new(form, protocol);
            writer.push(self.words.len());
            self.words.iter().for_each(|word| writer.bulk(word));
        }
        form
    }

    /// Appends the message to a client's output. Returns `false` if the client is closing.
    pub(crate) fn send(
        &mut self,
        gateway: &Gateway,
        session: &Rc<Session>,
        own: &mut Option<Own<'_>>,
    ) -> bool {
        if session.ending() != Ending::Open {
            return false;
        }
        let form = self.form(session.protocol.get());
        match own {
            Some(own) if own.id == session.id => own.messages.extend_from_slice(form),
            _ => {
                if !session.append_raw(form) {
                    let mut output = gateway.take_buffer();
                    output.extend_from_slice(form);
                    session.put_output(output);
                }
                gateway.flusher.mark(session);
            }
        }
        true
    }
}
