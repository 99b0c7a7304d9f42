//! Fibers, which let a script be suspended and killed.
//!
//! To avoid blocking the node thread, scripts run on their own stack, a *fiber*. The interpreter
//! *ticks* regularly to check whether the script should yield, and if so control returns to the
//! caller of [`Fiber::resume`]. Everything stays on one thread. The caller must ensure that the
//! data that the script uses does not change while it is suspended. One fiber can run many scripts.
//!
//! ```text
//! Fiber::resume ──► script … tick: should it yield? ──► resume returns None
//! Fiber::resume ──► … the closure ends              ──► resume returns its outcome
//! ```
//!
//! Dropping a fiber first kills its scripts and runs it to the end, because only Lua can unwind the
//! Lua frames on its stack.

#![expect(unsafe_code, reason = "a tick reaches its fiber's yielder through a raw pointer")]

use std::cell::{Cell, RefCell};
use std::ptr::NonNull;
use std::rc::Rc;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

/// The stack size of a fiber, enough for nested interpreter calls in an unoptimized build. Only
/// pages that are touched use memory.
const STACK_BYTES: usize = 8 << 20;

type FiberYielder = Yielder<(), ()>;

/// State shared by a node's fibers and its script host. A kill concerns the fiber that is resumed
/// next, so all other fibers must stay suspended until that has noticed it.
pub struct FiberControl {
    should_yield: Box<dyn Fn(u64) -> bool>,
    /// Steps since the last yield.
    steps: Cell<u64>,
    /// Set exactly while code is executing on the fiber, and so not while it is suspended.
    yielder: Cell<Option<NonNull<FiberYielder>>>,
    is_script_killed: Cell<bool>,
    is_fiber_killed: Cell<bool>,
    /// The stack of the last finished fiber, kept for reuse.
    stack: RefCell<Option<DefaultStack>>,
}

impl FiberControl {
    /// `should_yield` receives the number of steps since the last yield. It is called about once
    /// per 1,000 steps, and after each command that a script executes. It must not panic.
    pub fn new(should_yield: impl Fn(u64) -> bool + 'static) -> Rc<Self> {
        Rc::new(FiberControl {
            should_yield: Box::new(should_yield),
            steps: Cell::new(0),
            yielder: Cell::new(None),
            is_script_killed: Cell::new(false),
            is_fiber_killed: Cell::new(false),
            stack: RefCell::default(),
        })
    }

    /// Makes the running script fail when the fiber is resumed. It may still yield while its memory
    /// is freed. If the fiber is between two scripts, this has no effect.
    pub fn kill(&self) {
        self.is_script_killed.set(true);
    }

    /// Kills the running script, and makes every later script on this fiber fail before it starts.
    /// From now on the fiber yields only in [`Self::suspend`].
    pub fn kill_all(&self) {
        self.is_fiber_killed.set(true);
    }

    /// Returns whether [`Self::kill_all`] was called for this fiber, or the fiber is being dropped.
    pub fn is_fiber_killed(&self) -> bool {
        self.is_fiber_killed.get()
    }

    /// Suspends the fiber if `should_yield` asks for it. Does nothing outside a fiber.
    pub fn yield_if_due(&self) {
        if self.is_on_fiber() && !self.is_fiber_killed() && (self.should_yield)(self.steps.get()) {
            self.suspend();
        }
    }

    /// Suspends the fiber until it is resumed. Does nothing outside a fiber.
    ///
    /// Dropping a fiber resumes it until it ends, so a loop around this must check
    /// [`Self::is_fiber_killed`].
    pub fn suspend(&self) {
        let Some(yielder) = self.yielder.take() else { return };
        // SAFETY: the pointer is set only while the closure passed to `Fiber::start` executes. So
        // the yielder is alive, and this code is on the fiber's stack.
        unsafe { yielder.as_ref() }.suspend(());
        self.yielder.set(Some(yielder));
        self.steps.set(0);
    }

    fn is_on_fiber(&self) -> bool {
        self.yielder.get().is_some()
    }

    /// Returns true if the script must not start.
    pub(crate) fn begin_script(&self) -> bool {
        self.end_script(0);
        self.is_on_fiber() && self.is_fiber_killed()
    }

    /// Records the script's last `steps` and clears its kill.
    pub(crate) fn end_script(&self, steps: u64) {
        if self.is_on_fiber() {
            self.steps.set(self.steps.get() + steps);
            self.is_script_killed.set(false);
        }
    }

    /// Records `steps` and yields if it is time to. Returns true if the script has been killed.
    pub(crate) fn tick(&self, steps: u64) -> bool {
        if !self.is_on_fiber() {
            return false;
        }
        self.steps.set(self.steps.get() + steps);
        self.yield_if_due();
        self.is_script_killed.get() || self.is_fiber_killed()
    }

    fn clear_kills(&self) {
        self.is_script_killed.set(false);
        self.is_fiber_killed.set(false);
    }
}

/// Clears the yielder pointer when the fiber's closure returns or panics.
struct YielderGuard<'p>(&'p FiberControl);

impl Drop for YielderGuard<'_> {
    fn drop(&mut self) {
        self.0.yielder.set(None);
        self.0.clear_kills();
    }
}

/// A closure that runs on its own stack and can be suspended.
pub struct Fiber<T: 'static> {
    coroutine: Option<Coroutine<(), (), T, DefaultStack>>,
    control: Rc<FiberControl>,
}

impl<T> Fiber<T> {
    /// Creates a fiber for `work`, which may run scripts. Nothing runs until the first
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
        control.clear_kills();
        // `corosensei` accepts only small closures.
        let work = Box::new(work);
        let shared = Rc::clone(control);
        let coroutine = Coroutine::with_stack(stack, move |yielder: &FiberYielder, ()| {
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
            self.control.kill_all();
            self.resume();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use super::{Fiber, FiberControl};

    /// Returns a fiber that counts to `end`, at 1,000 steps per iteration, unless it is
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
        assert!(!control.is_on_fiber());
        assert_eq!(counting_fiber(&control, 2).resume(), Some(2), "the stack is reusable");
    }

    #[test]
    fn code_outside_a_fiber_never_yields() {
        let control = FiberControl::new(|_| panic!("must not be called outside a fiber"));
        assert!(!control.tick(1_000_000));
    }

    #[test]
    fn code_that_runs_while_the_fiber_is_suspended_is_outside_it() {
        let control = FiberControl::new(|_| true);
        let mut fiber = counting_fiber(&control, u32::MAX);
        assert_eq!(fiber.resume(), None);
        control.kill();
        assert!(!control.begin_script() && !control.tick(1000));
        control.suspend();
        control.end_script(0);
        assert_eq!(fiber.resume(), Some(0), "the kill is still pending");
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
        assert!(dropped.get() && !control.is_on_fiber());
        drop(counting_fiber(&control, 1));
    }
}
