//! The session table's commands in log entries, and its fields in snapshots.
//!
//! ```text
//! quoris.request session client number flags       starts a request; flags 1: RESP3, 2: may block
//! quoris.request                                   ends it
//! quoris.session open session epoch previous-epoch [client number ...]
//! quoris.session release session [client number ...]
//! quoris.session expire session epoch
//! quoris.session record session client number command-count [replies]
//! ```
//!
//! A snapshot has one auxiliary field for each `open` or `record` command that rebuilds the table.

use alloc::vec::Vec;

use quoris_resp::{Limits, Parsed, Protocol, RequestParser, Writer};

use super::{Executed, RequestId, RequestMarker, SessionChange, SessionTable};
use crate::command::Args;

pub(crate) const REQUEST: &[u8] = b"quoris.request";
pub(crate) const SESSION: &[u8] = b"quoris.session";
pub(crate) const SNAPSHOT_FIELD: &str = "quoris-session";

const RESP3_FLAG: u64 = 1;
const MAY_BLOCK_FLAG: u64 = 2;

impl RequestMarker {
    /// Appends the command that starts a request, or with `None` ends one.
    pub fn encode(marker: Option<Self>, out: &mut Vec<u8>) {
        let Some(Self { session, id, protocol, may_block }) = marker else {
            return encode(out, &[REQUEST], &[], None);
        };
        let flags = u64::from(protocol == Protocol::Resp3) * RESP3_FLAG
            + u64::from(may_block) * MAY_BLOCK_FLAG;
        encode(out, &[REQUEST], &[session, id.client, id.number, flags], None);
    }

    /// Returns `None` for the command that ends a request.
    pub(crate) fn parse(args: &Args<'_>) -> Option<Self> {
        let flags = number(args, 4)?;
        Some(RequestMarker {
            session: number(args, 1)?,
            id: request_id(args, 2)?,
            protocol: if flags & RESP3_FLAG == 0 { Protocol::Resp2 } else { Protocol::Resp3 },
            may_block: flags & MAY_BLOCK_FLAG != 0,
        })
    }
}

impl SessionChange {
    /// Appends the change as a command of a log entry.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let with_requests = |numbers: &[u64], requests: &[RequestId]| -> Vec<u64> {
            let pairs = requests.iter().flat_map(|id| [id.client, id.number]);
            numbers.iter().copied().chain(pairs).collect()
        };
        match self {
            Self::Open { session, epoch, previous_epoch, outstanding } => {
                let numbers = with_requests(&[*session, *epoch, *previous_epoch], outstanding);
                encode(out, &[SESSION, b"open"], &numbers, None);
            }
            Self::Release { session, requests } => {
                encode(out, &[SESSION, b"release"], &with_requests(&[*session], requests), None);
            }
            Self::Expire { session, epoch } => {
                encode(out, &[SESSION, b"expire"], &[*session, *epoch], None);
            }
            Self::Record { session, executed } => encode_record(out, *session, executed),
        }
    }

    /// Returns `None` if the command is malformed or from a newer release.
    pub(crate) fn parse(args: &Args<'_>) -> Option<Self> {
        let session = number(args, 2)?;
        let requests = |first| -> Option<_> {
            (first..args.len()).step_by(2).map(|index| request_id(args, index)).collect()
        };
        Some(match args.get(1) {
            b"open" => Self::Open {
                session,
                epoch: number(args, 3)?,
                previous_epoch: number(args, 4)?,
                outstanding: requests(5)?,
            },
            b"release" => Self::Release { session, requests: requests(3)? },
            b"expire" => Self::Expire { session, epoch: number(args, 3)? },
            b"record" => Self::Record {
                session,
                executed: Executed {
                    id: request_id(args, 3)?,
                    command_count: number(args, 5)?,
                    replies: args.try_get(6).map(<[u8]>::to_vec),
                },
            },
            _ => return None,
        })
    }
}

impl SessionTable {
    /// Calls `save` with the value of each snapshot field.
    pub(crate) fn save(&self, mut save: impl FnMut(&[u8])) {
        self.check_invariants();
        let mut value = Vec::new();
        for (id, session) in &self.sessions {
            value.clear();
            encode(&mut value, &[SESSION, b"open"], &[*id, session.epoch, 0], None);
            save(&value);
            for executed in session.requests.values() {
                value.clear();
                encode_record(&mut value, *id, executed);
                save(&value);
            }
        }
    }

    /// Loads a field that [`SessionTable::save`] wrote. Returns `None` if it is malformed.
    pub(crate) fn load(&mut self, value: &[u8]) -> Option<()> {
        let (mut spans, mut unquoted) = (Vec::new(), Vec::new());
        let parsed =
            RequestParser::default().next(value, &Limits::default(), &mut spans, &mut unquoted);
        matches!(parsed, Ok(Parsed::Command { .. })).then_some(())?;
        self.apply(&SessionChange::parse(&Args::new(value, &spans))?);
        Some(())
    }

    /// Appends the replicated part of the table as input to the state digest.
    pub(crate) fn write_digest_input(&self, out: &mut Vec<u8>) {
        for (id, session) in &self.sessions {
            let header = [*id, session.epoch, session.requests.len() as u64];
            let requests = session.requests.values();
            let requests = requests.flat_map(|it| [it.id.client, it.id.number, it.command_count]);
            out.extend(header.into_iter().chain(requests).flat_map(u64::to_le_bytes));
        }
    }
}

fn encode_record(out: &mut Vec<u8>, session: u64, executed: &Executed) {
    let numbers = [session, executed.id.client, executed.id.number, executed.command_count];
    encode(out, &[SESSION, b"record"], &numbers, executed.replies.as_deref());
}

fn encode(out: &mut Vec<u8>, words: &[&[u8]], numbers: &[u64], last: Option<&[u8]>) {
    let mut command = Writer::new(out, Protocol::Resp2);
    command.array(words.len() + numbers.len() + usize::from(last.is_some()));
    words.iter().for_each(|word| command.bulk(word));
    numbers.iter().for_each(|number| command.bulk(itoa::Buffer::new().format(*number).as_bytes()));
    last.into_iter().for_each(|last| command.bulk(last));
}

fn number(args: &Args<'_>, index: usize) -> Option<u64> {
    core::str::from_utf8(args.try_get(index)?).ok()?.parse().ok()
}

fn request_id(args: &Args<'_>, index: usize) -> Option<RequestId> {
    Some(RequestId { client: number(args, index)?, number: number(args, index + 1)? })
}
