//! The value of a key.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::keyspace::boxed::Boxed;
use crate::types::{Hash, List, Set, SortedSet, prefetch_whole};

#[derive(Debug)]
pub enum Value {
    String(StringValue),
    List(List),
    Set(Set),
    SortedSet(SortedSet),
    Hash(Hash),
    /// The second box makes the pointer fit into one word.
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

#[derive(Clone, Copy, Debug)]
pub enum ValueRef<'a> {
    String(StringRef<'a>),
    List(&'a List),
    Set(&'a Set),
    SortedSet(&'a SortedSet),
    Hash(&'a Hash),
    Boxed(&'a Boxed),
}

impl Value {
    pub(crate) fn view(&self) -> ValueRef<'_> {
        match self {
            Value::String(StringValue::Integer(value)) => {
                ValueRef::String(StringRef::Integer(*value))
            }
            Value::String(StringValue::Bytes(bytes)) => ValueRef::String(StringRef::Bytes(bytes)),
            Value::List(list) => ValueRef::List(list),
            Value::Set(set) => ValueRef::Set(set),
            Value::SortedSet(set) => ValueRef::SortedSet(set),
            Value::Hash(hash) => ValueRef::Hash(hash),
            Value::Boxed(boxed) => ValueRef::Boxed(boxed),
        }
    }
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

/// A borrowed string. Unlike in a collection, `Bytes` can hold the text of an integer.
pub type StringRef<'a> = crate::types::Element<'a>;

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
            Self::Boxed(boxed) => boxed.0.encoding(),
        }
    }

    /// Prefetches the buffer of a small collection, or the header of a large one.
    #[inline]
    pub(crate) fn prefetch(&self) {
        match self {
            Self::String(_) => {}
            Self::List(list) => list.prefetch(),
            Self::Set(set) => set.prefetch(),
            Self::SortedSet(set) => set.prefetch(),
            Self::Hash(hash) => hash.prefetch(),
            Self::Boxed(boxed) => prefetch_whole(*boxed),
        }
    }

    /// Returns the reply to `TYPE`.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::String(_) => "string",
            Self::List(_) => "list",
            Self::Set(_) => "set",
            Self::SortedSet(_) => "zset",
            Self::Hash(_) => "hash",
            Self::Boxed(boxed) => boxed.0.type_name(),
        }
    }

    /// Returns the number of elements, or of bytes in a string.
    pub(crate) fn len(self) -> usize {
        match self {
            Self::String(string) => string.len(),
            Self::List(list) => list.len(),
            Self::Set(set) => set.len(),
            Self::SortedSet(set) => set.len(),
            Self::Hash(hash) => hash.len(),
            Self::Boxed(boxed) => boxed.0.element_count(),
        }
    }
}

/// A value type other than a string. Except for boxed types, the key is deleted when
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
                Value::$kind($kind::default())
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
