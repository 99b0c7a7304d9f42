//! Fibers, which let a read-only script be suspended and killed.
//!
//! A read-only script has no step budget, because no other replica depends on where it stops. To
//! keep it from blocking the node thread, it runs on its own stack, a *fiber*. The instruction hook
//! periodically checks whether the script should yield, and if so control returns to the caller of
//! [`Fiber::resume`]. Everything stays on one thread. The caller must ensure that the data that the
//! script reads does not change while it is suspended.
//!
//! ```text
//! Fiber::resume ──► script … hook: should it yield? ──► resume returns None
//! Fiber::resume ──► … the script ends              ──► resume returns its outcome
//! ```
//!
//! Dropping a fiber first kills its script and runs it to the end, because only Lua can unwind the
//! Lua frames on its stack.

#![expect(
    unsafe_code,
    reason = "the instruction hook reaches its fiber's yielder through a raw pointer"
)]

use std::cell::{Cell, RefCell};
use std::ptr::NonNull;
use std::rc::Rc;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

/// The stack size of a fiber, enough for nested interpreter calls in an unoptimized build. Only
/// pages that are touched use memory.
const STACK_BYTES: usize = 8 << 20;

type Back = Yielder<(), ()>;

/// State shared by a node's fibers and its script host. Only one fiber may be active at a time.
pub struct Pauses {
    /// Decides whether to yield, given the instructions executed since the last yield.
    is_due: Box<dyn Fn(u64) -> bool>,
    /// Instructions executed since the last yield.
    steps: Cell<u64>,
    /// The yielder of the active fiber.
    back: Cell<Option<NonNull<Back>>>,
    is_killed: Cell<bool>,
    /// The stack of the last finished fiber, kept for reuse.
    stack: RefCell<Option<DefaultStack>>,
}

impl Pauses {
    /// `should_yield` is called periodically with the number of instructions executed since the
    /// last yield.
    pub fn new(is_due: impl Fn(u64) -> bool + 'static) -> Rc<Self> {
        Rc::new(Pauses {
            is_due: Box::new(is_due),
            steps: Cell::new(0),
            back: Cell::new(None),
            is_killed: Cell::new(false),
            stack: RefCell::default(),
        })
    }

    /// Makes the running script abort at its next instruction hook.
    pub fn kill(&self) {
        self.is_killed.set(true);
    }

    /// Returns whether a fiber is active.
    pub(crate) fn is_inside(&self) -> bool {
        self.back.get().is_some()
    }

    /// Records `steps` executed instructions and yields if it is time to. Returns true if the
    /// script has been killed.
    pub(crate) fn tick(&self, steps: u64) -> bool {
        self.steps.set(self.steps.get() + steps);
        if let Some(back) = self.back.get()
            && !self.is_killed.get()
            && (self.is_due)(self.steps.get())
        {
            // SAFETY: the pointer is set only while the closure passed to `Fiber::start` runs, and
            // the yielder lives that long. Only that closure runs scripts during this time, so this
            // code is on the fiber's stack.
            unsafe { back.as_ref() }.suspend(());
            self.steps.set(0);
        }
        self.is_killed.get()
    }
}

/// Clears the yielder pointer when the fiber's closure returns or panics.
struct Inside<'p>(&'p Pauses);

impl Drop for Inside<'_> {
    fn drop(&mut self) {
        self.0.back.set(None);
    }
}

/// A closure that runs on its own stack and can be suspended.
pub struct Fiber<T: 'static> {
    coroutine: Option<Coroutine<(), (), T, DefaultStack>>,
    pauses: Rc<Pauses>,
}

impl<T> Fiber<T> {
    /// Creates a fiber for `work`, which may run a script. Nothing runs until the first
    /// [`Self::resume`].
    ///
    /// # Errors
    /// Fails if the stack cannot be allocated.
    pub fn start(pauses: &Rc<Pauses>, work: impl FnOnce() -> T + 'static) -> std::io::Result<Self> {
        let kept = pauses.stack.borrow_mut().take();
        let stack = kept.map_or_else(|| DefaultStack::new(STACK_BYTES), Ok)?;
        let shared = Rc::clone(pauses);
        let coroutine = Coroutine::with_stack(stack, move |back: &Back, ()| {
            shared.is_killed.set(false);
            shared.steps.set(0);
            shared.back.set(Some(NonNull::from(back)));
            let _inside = Inside(&shared);
            work()
        });
        Ok(Fiber { coroutine: Some(coroutine), pauses: Rc::clone(pauses) })
    }

    /// Runs the fiber until it yields, returning `None`, or finishes, returning its result.
    ///
    /// # Panics
    /// Panics if the fiber has already finished. Also propagates a panic of its closure.
    pub fn resume(&mut self) -> Option<T> {
        let coroutine = self.coroutine.as_mut().expect("a finished fiber must not be resumed");
        match coroutine.resume(()) {
            CoroutineResult::Yield(()) => None,
            CoroutineResult::Return(outcome) => {
                let ended = self.coroutine.take().expect("the coroutine was just resumed");
                *self.pauses.stack.borrow_mut() = Some(ended.into_stack());
                Some(outcome)
            }
        }
    }
}

impl<T> Drop for Fiber<T> {
    fn drop(&mut self) {
        while self
            .coroutine
            .as_ref()
            .is_some_and(|coroutine| coroutine.started() && !coroutine.done())
        {
            self.pauses.kill();
            self.resume();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use super::{Fiber, Pauses};

    /// Returns a fiber that counts to `end`, at 1,000 instructions per iteration, unless it is
    /// killed.
    fn count(pauses: &Rc<Pauses>, end: u32) -> Fiber<u32> {
        let inside = Rc::clone(pauses);
        let work = move || (0..end).find(|_| inside.tick(1000)).unwrap_or(end);
        Fiber::start(pauses, work).expect("allocate a stack")
    }

    #[test]
    fn a_fiber_pauses_when_that_is_due_and_goes_on_where_it_was() {
        let pauses = Pauses::new(|steps| steps >= 3000);
        let mut fiber = count(&pauses, 8);
        assert_eq!((fiber.resume(), fiber.resume(), fiber.resume()), (None, None, Some(8)));
        assert!(!pauses.is_inside());
        assert_eq!(count(&pauses, 2).resume(), Some(2), "the stack is reusable");
    }

    #[test]
    fn what_is_outside_never_pauses() {
        let pauses = Pauses::new(|_| panic!("must not be called outside a fiber"));
        assert!(!pauses.tick(1_000_000));
    }

    #[test]
    fn a_killed_fiber_ends_and_the_next_one_is_not_affected() {
        let pauses = Pauses::new(|_| true);
        let mut fiber = count(&pauses, u32::MAX);
        assert_eq!((fiber.resume(), fiber.resume()), (None, None));
        pauses.kill();
        assert_eq!(fiber.resume(), Some(1));
        assert_eq!(count(&pauses, 1).resume(), None);
    }

    #[test]
    fn a_fiber_that_is_dropped_ends_first() {
        struct Told(Rc<Cell<bool>>);
        impl Drop for Told {
            fn drop(&mut self) {
                self.0.set(true);
            }
        }
        let (pauses, gone) = (Pauses::new(|_| true), Rc::new(Cell::new(false)));
        let (inside, told) = (Rc::clone(&pauses), Told(Rc::clone(&gone)));
        let work = move || {
            while !inside.tick(1) {}
            drop(told);
        };
        let mut fiber = Fiber::start(&pauses, work).expect("allocate a stack");
        assert!(fiber.resume().is_none() && !gone.get());
        drop(fiber);
        assert!(gone.get() && !pauses.is_inside());
        drop(count(&pauses, 1));
    }
}
