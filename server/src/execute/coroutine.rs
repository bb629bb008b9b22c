//! Runs synchronous code on a stack of its own, so that it can wait for a future.
//!
//! Lua cannot yield through `pcall` or a C function, but a whole stack can be suspended anywhere. See
//! `docs/decisions/0034-scripts-run-on-their-own-stack.md`.

use std::future::poll_fn;
use std::mem::ManuallyDrop;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

use crate::worker::ShardHandle;

/// Address space only: pages are mapped when they are first used.
const STACK_BYTES: usize = 8 << 20;

pub(crate) struct Stack(DefaultStack);

/// Lets the code on a [`Stack`] wait.
pub(crate) struct Suspender<'a> {
    yielder: &'a Yielder<Waker, ()>,
    waker: Waker,
}

impl Suspender<'_> {
    /// Waits for a future. The thread runs other tasks meanwhile.
    pub(crate) fn wait<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        loop {
            match future.as_mut().poll(&mut Context::from_waker(&self.waker)) {
                Poll::Ready(result) => return result,
                Poll::Pending => self.waker = self.yielder.suspend(()),
            }
        }
    }
}

impl Stack {
    pub(crate) fn new() -> std::io::Result<Self> {
        DefaultStack::new(STACK_BYTES).map(Self)
    }

    /// Runs `work` on this stack, and gives the stack back with the result.
    ///
    /// # Panics
    /// If it waits while it holds a shard.
    pub(crate) async fn run<T: 'static>(
        self,
        handle: &ShardHandle,
        work: impl FnOnce(Suspender<'_>) -> T + 'static,
    ) -> (T, Self) {
        // If the task is dropped, the process is ending. Leak the coroutine then: Lua's frames cannot be unwound.
        let mut coroutine = ManuallyDrop::new(Coroutine::with_stack(self.0, |yielder, waker| {
            work(Suspender { yielder, waker })
        }));
        let resume = |context: &mut Context<'_>| match coroutine.resume(context.waker().clone()) {
            CoroutineResult::Yield(()) => {
                handle.assert_outside_shards();
                Poll::Pending
            }
            CoroutineResult::Return(result) => Poll::Ready(result),
        };
        let result = poll_fn(resume).await;
        (result, Self(ManuallyDrop::into_inner(coroutine).into_stack()))
    }
}
