//! RDB encoding of lists. "Packed" bytes are listpack-encoded elements without a listpack header.

use alloc::vec::Vec;

use super::input::{Input, LengthForm, RdbString};
use super::listpack::{self, Listpack, push_packed};
use super::load::require_non_empty;
use super::output::{Output, save_length_64};
use super::{RdbError, kind, ziplist};
use crate::keyspace::ValueBuilder;
use crate::types::{Element, Encoding, List, packed_size};

/// Containers of a list's nodes.
mod node {
    pub const PLAIN: u64 = 1;
    pub const PACKED: u64 = 2;
}

/// Target size of a list node. A longer element gets its own node.
const NODE_BYTES: usize = 8 * 1024;
/// A list in a pre-listpack format is loaded as a quicklist above this size.
const LISTPACK_BYTES_MAX: usize = 8185;

/// Appends a list. Node boundaries depend only on the elements, not on the in-memory layout.
pub(super) fn save(list: &List, out: &mut Output<'_>) {
    if list.encoding() == Encoding::Listpack {
        out.length(1);
        out.length(node::PACKED);
        return out.string_with(|bytes| {
            let mut listpack = Listpack::new(bytes);
            list.packed_runs(0).for_each(|(packed, count)| listpack.extend(packed, count));
            listpack.finish();
        });
    }
    let (_, count) = count_nodes(list, 0, usize::MAX);
    out.length(count);
    save_nodes(list, 0, usize::MAX, out);
}

/// An item produced while splitting a quicklist into RDB nodes.
enum NodeItem<'a> {
    /// Listpack-encoded elements of the current node, and their count.
    Elements(&'a [u8], usize),
    /// The node ends here.
    End,
    /// An element that is too long to be packed with others.
    Long(&'a [u8]),
}

/// Splits a quicklist into nodes, starting at the node boundary `from` and stopping after about
/// `byte_limit` bytes. Returns the index of the next element.
fn split_nodes(
    list: &List,
    from: usize,
    byte_limit: usize,
    visit: &mut dyn FnMut(NodeItem<'_>),
) -> usize {
    let (mut next, mut emitted_bytes, mut node_bytes) = (from, 0, 0);
    for (packed, _) in list.packed_runs(from) {
        let (mut start, mut offset, mut count) = (0, 0, 0);
        while offset < packed.len() {
            let size = packed_size(&packed[offset..]);
            let is_long = size > NODE_BYTES;
            if !is_long {
                (offset, node_bytes, count) = (offset + size, node_bytes + size, count + 1);
            }
            if is_long || node_bytes >= NODE_BYTES {
                if count > 0 {
                    visit(NodeItem::Elements(&packed[start..offset], count));
                }
                if node_bytes > 0 {
                    visit(NodeItem::End);
                }
                if is_long {
                    visit(NodeItem::Long(&packed[offset..offset + size]));
                    (offset, emitted_bytes) = (offset + size, emitted_bytes + size);
                }
                emitted_bytes += node_bytes;
                (start, node_bytes, count) = (offset, 0, 0);
            }
            next += 1;
            if node_bytes == 0 && emitted_bytes >= byte_limit {
                return next;
            }
        }
        if count > 0 {
            visit(NodeItem::Elements(&packed[start..], count));
        }
    }
    if node_bytes > 0 {
        visit(NodeItem::End);
    }
    next
}

/// Counts the nodes in about `byte_limit` bytes from the node boundary `from`. Returns the index of
/// the next element, and the count.
pub(super) fn count_nodes(list: &List, from: usize, byte_limit: usize) -> (usize, u64) {
    let mut count = 0;
    let next = split_nodes(list, from, byte_limit, &mut |item| {
        count += u64::from(!matches!(item, NodeItem::Elements(..)));
    });
    (next, count)
}

/// Appends about `byte_limit` bytes of nodes from the node boundary `from`. Returns the index of
/// the next element.
pub(super) fn save_nodes(
    list: &List,
    from: usize,
    byte_limit: usize,
    out: &mut Output<'_>,
) -> usize {
    let (mut node_packed, mut node_len) = (Vec::new(), 0);
    split_nodes(list, from, byte_limit, &mut |item| match item {
        NodeItem::Elements(packed, count) => {
            node_packed.extend_from_slice(packed);
            node_len += count;
        }
        NodeItem::End => {
            out.length(node::PACKED);
            let pack = |bytes: &mut Vec<u8>| {
                let mut listpack = Listpack::new(bytes);
                listpack.extend(&node_packed, node_len);
                listpack.finish();
            };
            if node_len == list.len() {
                // A single node would load as a listpack, so mark it with the 64-bit length form.
                let mut single_node = Vec::new();
                pack(&mut single_node);
                save_length_64(single_node.len() as u64, out.bytes);
                out.bytes.extend_from_slice(&single_node);
            } else {
                out.string_with(pack);
            }
            node_packed.clear();
            node_len = 0;
        }
        NodeItem::Long(packed) => {
            // A string of this size has a five-byte header: one tag byte and the length.
            let head =
                packed.split_first_chunk::<5>().expect("a long element has a five-byte header");
            let ([_, len @ ..], text) = head;
            out.length(node::PLAIN);
            out.plain(&text[..u32::from_le_bytes(*len) as usize]);
        }
    })
}

/// Reads a list with type byte `kind`.
///
/// # Errors
/// Fails if the input is truncated or is not a valid, non-empty list.
pub(super) fn load(
    kind: u8,
    input: &mut Input<'_>,
    builder: &ValueBuilder,
) -> Result<List, RdbError> {
    if kind == kind::LIST {
        return load_nodes(input, builder);
    }
    let mut list =
        ListBuilder { list: builder.new_list(Encoding::Listpack), packed: Vec::new(), count: 0 };
    if kind == kind::LIST_ELEMENTS {
        for _ in 0..input.count()? {
            list.push(input.rdb_string()?.element());
        }
    } else {
        let nodes = if kind == kind::LIST_ZIPLISTS { input.count()? } else { 1 };
        for _ in 0..nodes {
            for element in ziplist::Elements::new(&input.string()?)? {
                list.push(element?);
            }
        }
    }
    require_non_empty(list.finish())
}

fn load_nodes(input: &mut Input<'_>, builder: &ValueBuilder) -> Result<List, RdbError> {
    let nodes = input.count()?;
    let mut list = List::default();
    for index in 0..nodes {
        let container = input.length()?;
        let text = input.rdb_string()?;
        let is_quicklist =
            nodes > 1 || container == node::PLAIN || text.form() == LengthForm::Padded64;
        if index == 0 && is_quicklist {
            list = builder.new_list(Encoding::Quicklist);
        }
        append_node(&mut list, container, &text)?;
    }
    require_non_empty(list)
}

/// Reads one node and appends its elements to a quicklist.
pub(super) fn load_node(list: &mut List, input: &mut Input<'_>) -> Result<(), RdbError> {
    let container = input.length()?;
    append_node(list, container, &input.rdb_string()?)
}

fn append_node(list: &mut List, container: u64, text: &RdbString<'_>) -> Result<(), RdbError> {
    match container {
        node::PLAIN => append_element(list, text.element()),
        node::PACKED => append_listpack(list, text)?,
        _ => return Err(RdbError::Corrupt("list")),
    }
    Ok(())
}

fn append_listpack(list: &mut List, text: &RdbString<'_>) -> Result<(), RdbError> {
    let RdbString::Bytes(bytes, _) = text else { return Err(RdbError::Corrupt("listpack")) };
    if let Some((packed, count)) = listpack::canonical_elements(bytes)? {
        list.append_packed(packed, count);
    } else {
        for element in listpack::Elements::new(bytes)? {
            append_element(list, element?);
        }
    }
    Ok(())
}

fn append_element(list: &mut List, element: Element<'_>) {
    let mut packed = Vec::new();
    push_packed(&mut packed, element);
    list.append_packed(&packed, 1);
}

/// Builds a list, converting it to a quicklist when it outgrows a listpack.
struct ListBuilder {
    list: List,
    packed: Vec<u8>,
    count: usize,
}

impl ListBuilder {
    fn push(&mut self, element: Element<'_>) {
        push_packed(&mut self.packed, element);
        self.count += 1;
        if self.packed.len() >= NODE_BYTES / 4 {
            self.flush();
        }
    }

    fn flush(&mut self) {
        if self.count == 0 {
            return;
        }
        if self.list.byte_len() + self.packed.len() > LISTPACK_BYTES_MAX {
            self.list.convert_to_quicklist();
        }
        self.list.append_packed(&self.packed, self.count);
        self.packed.clear();
        self.count = 0;
    }

    fn finish(mut self) -> List {
        self.flush();
        self.list
    }
}
