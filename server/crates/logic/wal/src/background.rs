//! Threads beside those of the shards, for what blocks or takes long.

use std::cell::Cell;
use std::io;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use crate::platform;

/// How a thread shares a processor with a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Share {
    /// As an equal: clients wait for what it does.
    Equal,
    /// The thread gives way to others, because hardly anybody waits for it.
    GivesWay,
}

/// The `nice` of threads that give way: a quarter of a processor where a shard wants all of it.
/// A higher one would have a checkpoint, and whoever waits for one (SAVE, a stop, a sync that it has begun), starve.
const GIVES_WAY_NICE: i32 = 5;

/// How long a thread that gives way leaves its processor to others, at least.
const PAUSE: Duration = Duration::from_micros(500);
/// A pause is so many times as long as the work that follows it: the same quarter as its `nice`, while pauses are short.
const PAUSE_PER_WORK: u32 = 3;
/// The most work between two pauses, however long the last one was: a shard that was busy for so long has clients still.
const WORK_MAX: Duration = Duration::from_micros(400);

thread_local! {
    /// When this thread's next pause is due; `None` where it does not give way.
    static PAUSE_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Starts a thread that may run wherever the main thread may. (It would inherit the one processor that a shard is bound to.)
///
/// # Errors
/// Those of starting a thread. Where it cannot be placed, it runs as it is.
pub fn spawn(name: String, share: Share, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    Builder::new().name(name).spawn(move || {
        platform::unbind_thread();
        if share == Share::GivesWay {
            platform::set_thread_nice(GIVES_WAY_NICE);
            PAUSE_AT.set(Some(Instant::now()));
        }
        work();
    })
}

/// Whether this thread was started as one that [gives way](Share::GivesWay).
pub fn gives_way() -> bool {
    PAUSE_AT.get().is_some()
}

/// To be called every tenth of a millisecond or so of long work: a thread that gives way pauses if that is due, any other goes on.
///
/// `nice` says how much of a processor a thread gets, not for how long at a time: once it runs, a shard that wants the same one waits
/// for the scheduler's next tick, 4 ms on most kernels.
pub(crate) fn give_way() {
    let Some(due) = PAUSE_AT.get() else { return };
    let began = Instant::now();
    if began >= due {
        std::thread::sleep(PAUSE);
        let now = Instant::now();
        PAUSE_AT.set(Some(now + work_after(now - began)));
    }
}

/// How long to work after a pause that took so long. Beside a shard that never sleeps it takes much longer than it was meant to, and the
/// work is to keep up with that shard all the same.
fn work_after(pause: Duration) -> Duration {
    (pause / PAUSE_PER_WORK).min(WORK_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    #[test]
    fn a_thread_started_by_a_bound_one_is_not_bound_and_gives_way_if_it_is_to() {
        use carousel_runtime::affinity::{allowed_cpus, bind_thread};
        use rustix::process::getpriority_process;
        use rustix::thread::gettid;

        for (share, nice) in [(Share::Equal, None), (Share::GivesWay, Some(GIVES_WAY_NICE))] {
            std::thread::spawn(move || {
                let everywhere = allowed_cpus().unwrap();
                let nice = nice.unwrap_or_else(|| getpriority_process(Some(gettid())).unwrap());
                bind_thread(everywhere[0]).unwrap();
                let seen = spawn("background".into(), share, move || {
                    assert_eq!(allowed_cpus().unwrap(), everywhere);
                    assert_eq!(getpriority_process(Some(gettid())).unwrap(), nice);
                });
                seen.unwrap().join().unwrap();
            })
            .join()
            .unwrap();
        }
    }

    #[test]
    fn a_long_wait_for_the_processor_is_not_made_up_for_at_once() {
        assert_eq!(work_after(Duration::from_micros(900)), Duration::from_micros(300));
        assert_eq!(work_after(Duration::from_millis(15)), WORK_MAX);
    }

    #[test]
    fn only_a_thread_that_gives_way_pauses_and_it_works_on_behind_each_pause() {
        let equal = spawn("equal".into(), Share::Equal, || {
            give_way();
            assert!(!gives_way());
        });
        equal.unwrap().join().unwrap();
        let giving = spawn("giving".into(), Share::GivesWay, || {
            let began = Instant::now();
            give_way();
            assert!(began.elapsed() >= PAUSE);
            assert!(PAUSE_AT.get().unwrap() >= began + PAUSE + PAUSE / PAUSE_PER_WORK);

            let later = Some(began + Duration::from_secs(3600));
            PAUSE_AT.set(later);
            give_way();
            assert_eq!(PAUSE_AT.get(), later, "no pause before it is due");
        });
        giving.unwrap().join().unwrap();
    }
}
