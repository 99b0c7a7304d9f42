//! A weak reference from a replica to an object that is created after it and owns it.

use std::any::type_name;
use std::cell::OnceCell;
use std::rc::{Rc, Weak};

pub(crate) struct Link<T: ?Sized>(OnceCell<Weak<T>>);

impl<T: ?Sized> Link<T> {
    pub(crate) fn new() -> Self {
        Link(OnceCell::new())
    }

    /// Must be called once, before the group starts.
    pub(crate) fn set(&self, target: Weak<T>) {
        assert!(self.0.set(target).is_ok(), "the shard already has a {}", type_name::<T>());
    }

    /// # Panics
    /// Panics if the target has been dropped. The node stops its group before that.
    #[track_caller]
    pub(crate) fn get(&self) -> Rc<T> {
        self.0.get().and_then(Weak::upgrade).expect("the host and the service outlive the group")
    }

    /// Whether the target still exists.
    pub(crate) fn is_alive(&self) -> bool {
        self.0.get().is_some_and(|target| target.strong_count() > 0)
    }
}
