//! A push message for many clients, encoded at most once per protocol version.

use std::rc::Rc;

use quoris_resp::{Protocol, Writer};

use crate::clients::{Clients, LARGE_OUTPUT_BYTES};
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
    /// An upper bound on the size of its encoding.
    bytes: usize,
    /// The RESP2 and RESP3 encodings of a small message, built on first use.
    encodings: [Vec<u8>; 2],
}

impl<'a> Message<'a> {
    pub(crate) fn new(elements: &'a [&'a [u8]]) -> Self {
        let bytes: usize = elements.iter().map(|element| element.len() + FRAMING_BYTES_MAX).sum();
        Message { elements, bytes: bytes + FRAMING_BYTES_MAX, encodings: [Vec::new(), Vec::new()] }
    }

    fn write(elements: &[&[u8]], writer: &mut Writer<'_>) {
        writer.push(elements.len());
        elements.iter().for_each(|element| writer.bulk(element));
    }

    fn encoded(&mut self, protocol: Protocol) -> &[u8] {
        let encoded = &mut self.encodings[protocol as usize];
        if encoded.is_empty() {
            encoded.reserve(self.bytes);
            Self::write(self.elements, &mut Writer::new(encoded, protocol));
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
        let protocol = session.options.protocol.get();
        match publisher {
            Some(Publisher { id, messages }) if *id == session.id => {
                // The messages are copied to the output afterwards.
                if messages.len() + self.bytes > clients.output_bytes_max() / 2 {
                    clients.evict_for_oversized_reply(session, messages.len());
                    **messages = Vec::new();
                } else {
                    Self::write(self.elements, &mut Writer::new(messages, protocol));
                }
            }
            _ if self.bytes > LARGE_OUTPUT_BYTES => {
                clients.push(session, |writer| Self::write(self.elements, writer));
            }
            _ => {
                let encoded = self.encoded(protocol);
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
