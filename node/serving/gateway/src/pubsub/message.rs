//! A push message for many clients, encoded at most once per protocol version.

use std::rc::Rc;

use quoris_resp::{Protocol, Writer};

use crate::clients::Clients;
use crate::session::{CloseState, Session};

/// Upper bound on the RESP framing of one element.
const FRAMING_BYTES_MAX: usize = 16;

/// The publishing client. Messages to it are buffered, so that they follow its command's reply.
pub struct Publisher<'a> {
    /// The client ID.
    pub id: u64,
    pub messages: &'a mut Vec<u8>,
}

/// A push message of bulk strings.
pub(crate) struct Message<'a> {
    elements: &'a [&'a [u8]],
    /// The RESP2 and RESP3 encodings, built on first use.
    encodings: [Vec<u8>; 2],
}

impl<'a> Message<'a> {
    pub(crate) fn new(elements: &'a [&'a [u8]]) -> Self {
        Message { elements, encodings: [Vec::new(), Vec::new()] }
    }

    fn encoded(&mut self, protocol: Protocol) -> &[u8] {
        let encoded = &mut self.encodings[protocol as usize];
        if encoded.is_empty() {
            let bytes: usize =
                self.elements.iter().map(|element| element.len() + FRAMING_BYTES_MAX).sum();
            encoded.reserve(bytes + FRAMING_BYTES_MAX);
            let mut writer = Writer::new(encoded, protocol);
            writer.push(self.elements.len());
            self.elements.iter().for_each(|element| writer.bulk(element));
        }
        encoded
    }

    /// Appends the message to a client's output. Returns `false` if the client is closing.
    pub(crate) fn send(
        &mut self,
        clients: &Clients,
        session: &Rc<Session>,
        publisher: &mut Option<Publisher<'_>>,
    ) -> bool {
        if session.transport.close_state() != CloseState::Open {
            return false;
        }
        let encoded = self.encoded(session.options.protocol.get());
        match publisher {
            Some(publisher) if publisher.id == session.id => {
                publisher.messages.extend_from_slice(encoded);
                // The messages are copied to the output afterwards.
                if publisher.messages.len() > clients.output_bytes_max() / 2 {
                    clients.evict_for_oversized_reply(session, publisher.messages.len());
                    *publisher.messages = Vec::new();
                }
            }
            _ => {
                if !session.try_append_raw(encoded) {
                    let mut output = clients.take_buffer();
                    output.extend_from_slice(encoded);
                    session.put_output(output);
                }
                clients.count_output(session, session.transport.output_capacity());
                clients.flusher.mark_dirty(session);
            }
        }
        true
    }
}
