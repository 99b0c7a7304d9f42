//! Replies that map fixed names to scalar values.

use quoris_resp::Writer;

#[derive(Clone, Copy)]
pub(super) enum Value<'a> {
    Bytes(&'a [u8]),
    Text(&'a str),
    Integer(i64),
    Unsigned(u64),
    Double(f64),
}

pub(super) fn write_map(reply: &mut Writer<'_>, fields: &[(&str, Value<'_>)]) {
    reply.map(fields.len());
    for &(name, value) in fields {
        reply.bulk(name.as_bytes());
        match value {
            Value::Bytes(bytes) => reply.bulk(bytes),
            Value::Text(text) => reply.bulk(text.as_bytes()),
            Value::Integer(number) => reply.integer(number),
            Value::Unsigned(number) => reply.integer(number as i64),
            Value::Double(number) => reply.double(number),
        }
    }
}
