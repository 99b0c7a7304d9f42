//! The `value` field of a record: a string or a JSON document as it is, and a collection as a RESP2
//! array of bulk strings. This encoding is part of the meaning of the log.

use alloc::vec::Vec;

use quoris_resp::{Protocol, Writer};

use crate::keyspace::{Collection as _, ValueRef};
use crate::types::Element;
use crate::types::json::Document;

const BYTES_MAX: usize = 4 << 10;
const ELEMENTS_MAX: usize = 128;

/// Returns `None` for a large value, after bounded work, and for a type without an encoding.
pub(super) fn encode(value: ValueRef<'_>, now_ms: u64) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let out = &mut Writer::new(&mut bytes, Protocol::Resp2);
    match value {
        ValueRef::String(string) => {
            return string.with_bytes(|text| (text.len() <= BYTES_MAX).then(|| text.to_vec()));
        }
        ValueRef::Boxed(_) => {
            Document::in_ref(value)
                .map(Document::view)
                .filter(|it| it.text_len() <= BYTES_MAX)?
                .write(&mut bytes);
        }
        _ if value.len() > ELEMENTS_MAX => return None,
        ValueRef::List(list) => write_elements(list.iter().collect(), out)?,
        ValueRef::Set(set) => write_elements(set.at(now_ms).iter().collect(), out)?,
        ValueRef::Hash(hash) => {
            write_elements(hash.at(now_ms).iter().flat_map(<[_; 2]>::from).collect(), out)?;
        }
        ValueRef::SortedSet(set) => {
            let mut member_bytes = 0;
            set.ascend(0, set.len(), |member, _| member_bytes += member.len());
            if member_bytes > BYTES_MAX {
                return None;
            }
            out.array(2 * set.len());
            set.ascend(0, set.len(), |member, score| {
                out.bulk(member);
                out.double(score);
            });
        }
    }
    Some(bytes)
}

fn write_elements(elements: Vec<Element<'_>>, out: &mut Writer<'_>) -> Option<()> {
    if elements.iter().map(|element| element.len()).sum::<usize>() > BYTES_MAX {
        return None;
    }
    out.array(elements.len());
    for element in elements {
        element.with_bytes(|bytes| out.bulk(bytes));
    }
    Some(())
}
