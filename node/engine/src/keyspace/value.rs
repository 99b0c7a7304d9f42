//! The value of a key.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::keyspace::boxed::Boxed;
use crate::types::{Hash, List, Set, SortedSet, prefetch_whole};

#[derive(Debug)]
pub enum Value {
    String(StringValue),
    List(Box<List>),
    Set(Box<Set>),
    SortedSet(Box<SortedSet>),
    Hash(Box<Hash>),
    /// The second box makes the pointer fit into the value word of an entry.
    Boxed(Box<Boxed>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StringValue {
    /// An integer in canonical decimal form, kept as eight bytes.
    Integer(i64),
    /// Any other bytes.
    Bytes(Vec<u8>),
}

/// A value to store. A borrowed string is copied directly into its entry; anything else is moved.
#[derive(Debug)]
pub enum Content<'a> {
    String(StringRef<'a>),
    Owned(Value),
}

impl<'a> StringRef<'a> {
    /// Chooses the encoding for a client's string: integer if it is one in canonical form.
    #[inline]
    pub fn from_bytes(bytes: &'a [u8]) -> StringRef<'a> {
        match quoris_resp::parse_i64(bytes) {
            Some(integer) => StringRef::Integer(integer),
            None => StringRef::Bytes(bytes),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub enum ValueRef<'a> {
    String(StringRef<'a>),
    List(&'a List),
    Set(&'a Set),
    SortedSet(&'a SortedSet),
    Hash(&'a Hash),
    Boxed(&'a Boxed),
}

/// A mutably borrowed collection.
#[derive(Debug)]
pub enum ValueMut<'a> {
    List(&'a mut List),
    Set(&'a mut Set),
    SortedSet(&'a mut SortedSet),
    Hash(&'a mut Hash),
    Boxed(&'a mut Boxed),
}

/// A borrowed string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StringRef<'a> {
    /// An integer in canonical decimal form.
    Integer(i64),
    /// Any other bytes.
    Bytes(&'a [u8]),
}

impl StringRef<'_> {
    /// Calls `f` with the bytes of the string, printing an integer into a buffer on the stack.
    #[inline]
    pub fn with_bytes<R>(self, f: impl FnOnce(&[u8]) -> R) -> R {
        match self {
            StringRef::Bytes(bytes) => f(bytes),
            StringRef::Integer(value) => f(itoa::Buffer::new().format(value).as_bytes()),
        }
    }

    /// The length of the string in bytes.
    pub fn len(self) -> usize {
        self.with_bytes(<[u8]>::len)
    }

    pub fn is_empty(self) -> bool {
        matches!(self, StringRef::Bytes([]))
    }

    /// The value as an integer, if its text is one in canonical form.
    pub fn as_integer(self) -> Option<i64> {
        match self {
            StringRef::Integer(value) => Some(value),
            StringRef::Bytes(bytes) => quoris_resp::parse_i64(bytes),
        }
    }

    pub fn to_vec(self) -> Vec<u8> {
        self.with_bytes(<[u8]>::to_vec)
    }
}

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    /// `string`
    String,
    /// `list`
    List,
    /// `set`
    Set,
    /// `zset`
    SortedSet,
    /// `hash`
    Hash,
    /// A boxed type, such as `stream`, with its name.
    Boxed(&'static str),
}

impl ValueKind {
    /// Returns the name used by `TYPE`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Hash => "hash",
            Self::Boxed(name) => name,
        }
    }
}

/// Maximum length of Redis's `embstr` encoding.
const EMBSTR_LEN_MAX: usize = 44;

impl ValueRef<'_> {
    /// Returns the `OBJECT ENCODING` name. `raw` marks a string that was modified in place.
    pub fn encoding(&self, raw: bool) -> &'static str {
        match self {
            Self::String(StringRef::Integer(_)) => "int",
            Self::String(StringRef::Bytes(bytes)) if !raw && bytes.len() <= EMBSTR_LEN_MAX => {
                "embstr"
            }
            Self::String(_) => "raw",
            Self::List(list) => list.encoding().name(),
            Self::Set(set) => set.encoding().name(),
            Self::SortedSet(set) => set.encoding(),
            Self::Hash(hash) => hash.encoding().name(),
            Self::Boxed(boxed) => boxed.0.type_name(),
        }
    }

    /// Prefetches the collection's header.
    #[inline]
    pub(crate) fn prefetch(&self) {
        match self {
            Self::String(_) => {}
            Self::List(list) => prefetch_whole(*list),
            Self::Set(set) => prefetch_whole(*set),
            Self::SortedSet(set) => prefetch_whole(*set),
            Self::Hash(hash) => prefetch_whole(*hash),
            Self::Boxed(boxed) => prefetch_whole(*boxed),
        }
    }

    pub fn kind(&self) -> ValueKind {
        match self {
            Self::String(_) => ValueKind::String,
            Self::List(_) => ValueKind::List,
            Self::Set(_) => ValueKind::Set,
            Self::SortedSet(_) => ValueKind::SortedSet,
            Self::Hash(_) => ValueKind::Hash,
            Self::Boxed(boxed) => ValueKind::Boxed(boxed.0.type_name()),
        }
    }
}

/// A value type that an entry stores behind a pointer. Except for streams, the key is deleted when
/// its collection becomes empty.
pub trait Collection: Sized + 'static {
    /// Downcasts a borrowed value.
    fn in_ref(value: ValueRef<'_>) -> Option<&Self>;
    /// Downcasts a mutably borrowed value.
    fn in_value_mut(value: ValueMut<'_>) -> Option<&mut Self>;
    /// An empty value of this type.
    fn empty() -> Value;
    fn is_empty(&self) -> bool;
}

macro_rules! collection {
    ($kind:ident) => {
        impl Collection for $kind {
            fn in_ref(value: ValueRef<'_>) -> Option<&Self> {
                match value {
                    ValueRef::$kind(inner) => Some(inner),
                    _ => None,
                }
            }

            fn in_value_mut(value: ValueMut<'_>) -> Option<&mut Self> {
                match value {
                    ValueMut::$kind(inner) => Some(inner),
                    _ => None,
                }
            }

            fn empty() -> Value {
                Value::$kind(Box::default())
            }

            fn is_empty(&self) -> bool {
                $kind::is_empty(self)
            }
        }
    };
}

collection!(List);
collection!(Set);
collection!(SortedSet);
collection!(Hash);
