//! Fibers, which let a read-only script be suspended and killed.
//!
//! A read-only script has no instruction limit, since no other replica depends on where it stops.
//! To avoid blocking the node thread, it runs on its own stack, a *fiber*. The instruction hook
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

type FiberYielder = Yielder<(), ()>;

/// State shared by a node's fibers and its script host. Only one fiber may be active at a time.
pub struct FiberControl {
    /// Decides whether to yield, given the instructions executed since the last yield.
    should_yield: Box<dyn Fn(u64) -> bool>,
    /// Instructions executed since the last yield.
    steps: Cell<u64>,
    /// The yielder of the active fiber.
    yielder: Cell<Option<NonNull<FiberYielder>>>,
    is_killed: Cell<bool>,
    /// The stack of the last finished fiber, kept for reuse.
    stack: RefCell<Option<DefaultStack>>,
}

impl FiberControl {
    /// `should_yield` is called periodically with the number of instructions executed since the
    /// last yield.
    pub fn new(should_yield: impl Fn(u64) -> bool + 'static) -> Rc<Self> {
        Rc::new(FiberControl {
            should_yield: Box::new(should_yield),
            steps: Cell::new(0),
            yielder: Cell::new(None),
            is_killed: Cell::new(false),
            stack: RefCell::default(),
        })
    }

    /// Makes the running script abort at its next instruction hook.
    pub fn kill(&self) {
        self.is_killed.set(true);
    }

    /// Returns whether a fiber is active.
    pub(crate) fn has_active_fiber(&self) -> bool {
        self.yielder.get().is_some()
    }

    /// Records `steps` executed instructions and yields if it is time to. Returns true if the
    /// script has been killed.
    pub(crate) fn tick(&self, steps: u64) -> bool {
        self.steps.set(self.steps.get() + steps);
        if let Some(yielder) = self.yielder.get()
            && !self.is_killed.get()
            && (self.should_yield)(self.steps.get())
        {
            // SAFETY: the pointer is set only while the closure passed to `Fiber::start` runs, and
            // the yielder lives that long. Only that closure runs scripts during this time, so this
            // code is on the fiber's stack.
            unsafe { yielder.as_ref() }.suspend(());
            self.steps.set(0);
        }
        self.is_killed.get()
    }
}

/// Clears the yielder pointer when the fiber's closure returns or panics.
struct YielderGuard<'p>(&'p FiberControl);

impl Drop for YielderGuard<'_> {
    fn drop(&mut self) {
        self.0.yielder.set(None);
    }
}

/// A closure that runs on its own stack and can be suspended.
pub struct Fiber<T: 'static> {
    coroutine: Option<Coroutine<(), (), T, DefaultStack>>,
    control: Rc<FiberControl>,
}

impl<T> Fiber<T> {
    /// Creates a fiber for `work`, which may run a script. Nothing runs until the first
    /// [`Self::resume`].
    ///
    /// # Errors
    /// Fails if the stack cannot be allocated.
    pub fn start(
        control: &Rc<FiberControl>,
        work: impl FnOnce() -> T + 'static,
    ) -> std::io::Result<Self> {
        let cached_stack = control.stack.borrow_mut().take();
        let stack = cached_stack.map_or_else(|| DefaultStack::new(STACK_BYTES), Ok)?;
        let shared = Rc::clone(control);
        let coroutine = Coroutine::with_stack(stack, move |yielder: &FiberYielder, ()| {
            shared.is_killed.set(false);
            shared.steps.set(0);
            shared.yielder.set(Some(NonNull::from(yielder)));
            let _guard = YielderGuard(&shared);
            work()
        });
        Ok(Fiber { coroutine: Some(coroutine), control: Rc::clone(control) })
    }

    /// Runs the fiber until it yields, returning `None`, or finishes, returning its result.
    ///
    /// # Panics
    /// Panics if the fiber has already finished. Also propagates a panic of its closure.
    pub fn resume(&mut self) -> Option<T> {
        let coroutine = self.coroutine.as_mut().expect("a finished fiber must not be resumed");
        match coroutine.resume(()) {
            CoroutineResult::Yield(()) => None,
            CoroutineResult::Return(result) => {
                let finished = self.coroutine.take().expect("the coroutine was just resumed");
                *self.control.stack.borrow_mut() = Some(finished.into_stack());
                Some(result)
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
            self.control.kill();
            self.resume();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use super::{Fiber, FiberControl};

    /// Returns a fiber that counts to `end`, at 1,000 instructions per iteration, unless it is
    /// killed.
    fn counting_fiber(control: &Rc<FiberControl>, end: u32) -> Fiber<u32> {
        let fiber_control = Rc::clone(control);
        let work = move || (0..end).find(|_| fiber_control.tick(1000)).unwrap_or(end);
        Fiber::start(control, work).expect("failed to allocate a stack")
    }

    #[test]
    fn fiber_yields_and_resumes() {
        let control = FiberControl::new(|steps| steps >= 3000);
        let mut fiber = counting_fiber(&control, 8);
        assert_eq!((fiber.resume(), fiber.resume(), fiber.resume()), (None, None, Some(8)));
        assert!(!control.has_active_fiber());
        assert_eq!(counting_fiber(&control, 2).resume(), Some(2), "the stack is reusable");
    }

    #[test]
    fn code_outside_a_fiber_never_yields() {
        let control = FiberControl::new(|_| panic!("must not be called outside a fiber"));
        assert!(!control.tick(1_000_000));
    }

    #[test]
    fn kill_ends_only_the_current_fiber() {
        let control = FiberControl::new(|_| true);
        let mut fiber = counting_fiber(&control, u32::MAX);
        assert_eq!((fiber.resume(), fiber.resume()), (None, None));
        control.kill();
        assert_eq!(fiber.resume(), Some(1));
        assert_eq!(counting_fiber(&control, 1).resume(), None);
    }

    #[test]
    fn dropping_a_fiber_runs_it_to_completion() {
        struct DropFlag(Rc<Cell<bool>>);
        impl Drop for DropFlag {
            fn drop(&mut self) {
                self.0.set(true);
            }
        }
        let (control, dropped) = (FiberControl::new(|_| true), Rc::new(Cell::new(false)));
        let (fiber_control, drop_flag) = (Rc::clone(&control), DropFlag(Rc::clone(&dropped)));
        let work = move || {
            while !fiber_control.tick(1) {}
            drop(drop_flag);
        };
        let mut fiber = Fiber::start(&control, work).expect("failed to allocate a stack");
        assert!(fiber.resume().is_none() && !dropped.get());
        drop(fiber);
        assert!(dropped.get() && !control.has_active_fiber());
        drop(counting_fiber(&control, 1));
    }
}
