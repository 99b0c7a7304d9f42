//! Data types that the keyspace stores behind one type tag and handles through one trait.
//!
//! An entry's header has three bits for its type. Strings, lists, sets, sorted sets and hashes have
//! tags of their own, because their commands must avoid a virtual call. Every other type is
//! *boxed*: it implements [`BoxedType`] and lists its RDB types in [`Boxed::for_rdb_type`].
//! Snapshots, `DUMP`, digests, slot migration, memory accounting, `COPY`, lazy freeing and
//! defragmentation then work without further changes. [`bloom`] is a short example.

mod bloom;
mod json;
pub(crate) mod stream;
mod suggestions;

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::any::Any;
use core::fmt::Debug;

use crate::keyspace::rdb::{Dialect, Input, Output, RdbError, kind, module};
use crate::keyspace::{Collection, Value, ValueMut, ValueRef};
use crate::types::Stream;
use crate::types::bloom::BloomFilter;
use crate::types::json::Document;
use crate::types::suggestions::Suggestions;

/// The interface of a boxed data type. Results that are not described as *local* must
/// be equal on all replicas, because they can decide the outcome of a command.
pub(crate) trait BoxedType: Any + Debug + Send {
    /// The reply to `TYPE`.
    fn type_name(&self) -> &'static str;

    /// The reply to `OBJECT ENCODING`. The default is that of Redis's module types.
    fn encoding(&self) -> &'static str {
        "raw"
    }

    /// The engine version that introduced the type, or 0. `RESTORE` rejects it earlier.
    fn min_engine_version(&self) -> u32;

    /// The error reply for a value that only a snapshot may hold. `RESTORE` and the import of an RDB
    /// file reject it.
    fn limit_error(&self) -> Option<&'static str> {
        None
    }

    fn element_count(&self) -> usize;

    /// The approximate size in bytes, for admission control. May visit every element.
    fn logical_bytes(&self) -> usize;

    /// Whether a part that cannot be split into chunks is longer than `bytes`.
    fn has_longer_element(&self, bytes: usize) -> bool;

    /// A constant-time estimate of the bytes allocated outside of `Self`. Local.
    fn memory_bytes(&self) -> usize;

    /// Decides whether the value is freed, saved and migrated incrementally. Local.
    fn allocation_count(&self) -> usize;

    /// An upper bound of the size of the encoding, in constant time. Local.
    fn encoded_bytes(&self) -> usize;

    /// By how much [`BoxedType::memory_bytes`] can grow when the value is saved and loaded. Local.
    fn load_growth_bytes(&self) -> usize {
        0
    }

    /// See [`Sizes::piece`](crate::keyspace::Sizes::piece). Local.
    fn piece_bytes(&self) -> usize {
        0
    }

    /// What [`BoxedType::load_chunk`] allocates for the first or last chunk, beyond its size. Local.
    fn chunk_reservation_bytes(&self, _is_first: bool, _is_last: bool) -> usize {
        0
    }

    /// Returns a copy that later changes of either value do not affect. If the value is large, the
    /// two must share their storage.
    fn copy(&self) -> Boxed;

    /// Moves the value's storage to new allocations. Only called for small values.
    fn defragment(&mut self);

    /// The RDB type byte with which the value is saved for `purpose`.
    fn rdb_type(&self, purpose: Purpose) -> u8;

    /// Appends the RDB encoding of type `kind`, which must start with a length.
    fn save(&self, kind: u8, out: &mut Output<'_>);

    /// Appends about `bytes` more of what [`BoxedType::save`] writes. Returns where to continue, or
    /// `None` at the end. `from` is `None` in the first call.
    fn save_part(
        &self,
        kind: u8,
        from: Option<&Cursor>,
        bytes: usize,
        out: &mut Output<'_>,
    ) -> Option<Cursor>;

    /// Reads a whole RDB encoding into an empty value.
    fn load(&mut self, kind: u8, input: &mut Input<'_>) -> Result<(), RdbError>;

    /// Reads one part of an RDB encoding, and returns whether it was the last. `remaining` is the
    /// encoding's leading length, which has been read, less the parts read so far. After
    /// [`RdbError::Truncated`] the call is repeated with more input, so it must have no effect.
    fn load_part(
        &mut self,
        kind: u8,
        remaining: u64,
        input: &mut Input<'_>,
    ) -> Result<bool, RdbError>;

    /// Appends a migration chunk of about `bytes`. Returns its element count and, unless it is the
    /// last, where to continue. `from` is `None` in the first call.
    fn save_chunk(
        &self,
        from: Option<&Cursor>,
        bytes: usize,
        out: &mut Output<'_>,
    ) -> (usize, Option<Cursor>);

    /// Adds a migration chunk. The value must be valid after each, because a snapshot can be taken
    /// between two.
    fn load_chunk(&mut self, input: &mut Input<'_>) -> Result<(), RdbError>;
}

/// Why a value is encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// For an RDB file, in which auxiliary fields can follow the value.
    File(Dialect),
    /// For a `DUMP` payload.
    Dump,
    /// For the chunks of a slot migration.
    Chunks,
}

/// A position within the encoding of a boxed value. Only the type that created it can read it.
#[derive(Clone, Debug)]
pub(crate) struct Cursor(Arc<dyn Any + Send + Sync>);

impl Cursor {
    fn new(position: impl Any + Send + Sync) -> Self {
        Self(Arc::new(position))
    }

    fn position<T: Any>(&self) -> &T {
        self.0.downcast_ref().expect("a value does not change while it is encoded")
    }
}

/// A value of a boxed data type.
#[derive(Debug)]
pub struct Boxed(pub(crate) Box<dyn BoxedType>);

impl Boxed {
    pub(crate) fn new(value: impl BoxedType) -> Self {
        Self(Box::new(value))
    }

    /// Returns an empty value of the boxed type that reads the RDB type `kind`. `encoding` is at the
    /// start of the value or of a chunk, where a module's value has its type ID.
    ///
    /// # Errors
    /// Fails if there is no such type, or if the ID is incomplete.
    pub(crate) fn for_rdb_type(kind: u8, mut encoding: Input<'_>) -> Result<Self, RdbError> {
        match kind {
            kind::STREAM_5_0
            | kind::STREAM_7_0
            | kind::STREAM
            | kind::STREAM_8_6
            | kind::STREAM_8_8 => Ok(Self::new(Stream::default())),
            kind::MODULE | kind::MODULE_PRE_GA => match (kind, encoding.length()?) {
                (kind::MODULE, bloom::TYPE_ID) => Ok(Self::new(BloomFilter::default())),
                (kind::MODULE, json::TYPE_ID) => Ok(Self::new(Document::default())),
                (kind::MODULE, suggestions::TYPE_ID | suggestions::COUNTED_TYPE_ID) => {
                    Ok(Self::new(Suggestions::default()))
                }
                (kind::MODULE, type_id) if module::is_same_type(type_id, json::TYPE_ID) => {
                    Err(RdbError::JsonEncoding)
                }
                (_, type_id) => Err(RdbError::Module(module::ModuleName::from_type_id(type_id))),
            },
            _ => Err(RdbError::UnknownType(kind)),
        }
    }

    /// Returns the value if it is a `T`.
    #[inline]
    pub fn downcast_ref<T: Any>(&self) -> Option<&T> {
        (&*self.0 as &dyn Any).downcast_ref()
    }

    #[inline]
    fn downcast_mut<T: Any>(&mut self) -> Option<&mut T> {
        (&mut *self.0 as &mut dyn Any).downcast_mut()
    }

    /// The bytes of this handle and of the type's own struct.
    pub(crate) fn struct_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&*self.0)
    }

    pub(crate) fn into_value(self) -> Value {
        Value::Boxed(Box::new(self))
    }
}

impl<T: BoxedType + Default> Collection for T {
    fn in_ref(value: ValueRef<'_>) -> Option<&Self> {
        let ValueRef::Boxed(boxed) = value else { return None };
        boxed.downcast_ref()
    }

    fn in_value_mut(value: ValueMut<'_>) -> Option<&mut Self> {
        let ValueMut::Boxed(boxed) = value else { return None };
        boxed.downcast_mut()
    }

    fn empty() -> Value {
        Boxed::new(T::default()).into_value()
    }

    fn is_empty(&self) -> bool {
        self.element_count() == 0
    }
}
