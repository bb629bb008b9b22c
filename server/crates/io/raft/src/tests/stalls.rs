//! Tests that expect no missed round and no election. That holds only while the nodes' thread gets to run.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use crate::timer::ROUND;

const ATTEMPTS: usize = 5;
const LOOK_PAUSE: Duration = Duration::from_millis(10);

/// Runs the test on a new runtime. Repeats it only if it failed after the thread stood still for half a round.
/// Code that blocks the thread fails every attempt.
pub(super) fn repeat_if_stalled(test: impl AsyncFn()) {
    for _ in 0..ATTEMPTS {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let mut polled = Instant::now();
        let mut longest = Duration::ZERO;
        let watch = async {
            let mut looks = tokio::time::interval(LOOK_PAUSE);
            std::future::poll_fn(|context| {
                longest = longest.max(polled.elapsed());
                polled = Instant::now();
                while looks.poll_tick(context).is_ready() {}
                std::task::Poll::<()>::Pending
            })
            .await;
        };
        let attempt = async {
            // The watch comes first, so it has seen a stall before the test can fail of it.
            tokio::select! {
                biased;
                () = watch => {}
                () = test() => {}
            }
        };
        match catch_unwind(AssertUnwindSafe(|| runtime.block_on(attempt))) {
            Ok(()) => return,
            Err(panic) if longest < ROUND / 2 => resume_unwind(panic),
            Err(_) => eprintln!("the thread stood still for {longest:?}"),
        }
    }
    panic!("the thread stood still and the test failed in all {ATTEMPTS} attempts");
}
