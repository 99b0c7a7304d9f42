//! Sends a large message to another node in fragments. No buffer of the cluster bus then holds all of
//! it, and the receiver can refuse it before it arrives.

use quoris_proto::pubsub as wire;

use crate::clients::Clients;

/// A longer channel or payload is sent in fragments of this size.
const FRAGMENT_BYTES: usize = 128 << 10;

/// Returns the fragment of `message` that follows `sent_bytes` of fragments. After the last, removes
/// the fragmented fields from `message`.
pub(super) fn next(
    message: &mut wire::Publication,
    mut sent_bytes: usize,
) -> Option<wire::Fragment> {
    for (is_channel, field) in [(true, &mut message.channel), (false, &mut message.payload)] {
        let Some(whole) = (field.len() > FRAGMENT_BYTES).then(|| std::mem::take(field)) else {
            continue;
        };
        if sent_bytes < whole.len() {
            let data = whole.slice(sent_bytes..whole.len().min(sent_bytes + FRAGMENT_BYTES));
            return Some(wire::Fragment { data, total_bytes: whole.len() as u64, is_channel });
        }
        sent_bytes -= whole.len();
    }
    None
}

/// The field of a message that did not fit into memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lost {
    Channel,
    Payload,
}

#[derive(Default)]
enum Field {
    #[default]
    Inline,
    Assembled(Vec<u8>),
    Lost,
}

/// The fragments of the next message on a stream.
#[derive(Default)]
pub(super) struct Reassembly {
    number: u64,
    /// The channel and the payload.
    fields: [Field; 2],
}

impl Reassembly {
    /// Adds a fragment of message `number`.
    pub(super) fn add(&mut self, number: u64, fragment: &wire::Fragment, clients: &Clients) {
        if self.number != number {
            // The sender has dropped the previous message.
            *self = Reassembly { number, ..Reassembly::default() };
        }
        let field = &mut self.fields[usize::from(!fragment.is_channel)];
        if matches!(field, Field::Inline) {
            let buffer = clients.try_allocate(fragment.total_bytes as usize);
            *field = buffer.map_or(Field::Lost, Field::Assembled);
        }
        match field {
            Field::Assembled(buffer) if fragment.data.len() <= buffer.capacity() - buffer.len() => {
                buffer.extend_from_slice(&fragment.data);
            }
            _ => *field = Field::Lost,
        }
    }

    /// Moves the fragmented fields into message `number`.
    #[inline]
    pub(super) fn complete(
        &mut self,
        number: u64,
        message: &mut wire::Publication,
    ) -> Result<(), Lost> {
        if matches!(self.fields, [Field::Inline, Field::Inline]) {
            return Ok(());
        }
        let fields = std::mem::take(&mut self.fields).into_iter().filter(|_| self.number == number);
        let targets =
            [(&mut message.channel, Lost::Channel), (&mut message.payload, Lost::Payload)];
        for (field, (target, lost)) in fields.zip(targets) {
            match field {
                Field::Inline => {}
                Field::Assembled(buffer) => *target = buffer.into(),
                Field::Lost => return Err(lost),
            }
        }
        Ok(())
    }
}
