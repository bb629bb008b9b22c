//! Periodic timers of the control thread that expire together.
//!
//! On an idle node, waking the thread costs more than the work it wakes for. So all periods count from one origin, and a
//! timer of 200 ms expires in the same wake-up as those of 50 and 100 ms.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Completes at the next multiple of `period`, which is at most `period` after this call.
pub fn next_tick(period: Duration) -> Sleep {
    sleep_until(tick_after(*ORIGIN, Instant::now(), period))
}

/// As [`next_tick`], with all ticks earlier by `lead`. Timers of one period take turns if their leads differ.
pub fn next_early_tick(period: Duration, lead: Duration) -> Sleep {
    sleep_until(tick_after(*ORIGIN, Instant::now() + lead, period) - lead)
}

fn tick_after(origin: Instant, now: Instant, period: Duration) -> Instant {
    let into_period = now.saturating_duration_since(origin).as_nanos() % period.as_nanos();
    now + period - Duration::from_nanos(into_period as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_fall_on_multiples_of_the_period_and_never_on_the_present() {
        let origin = Instant::now();
        let ms = Duration::from_millis;
        for (now, period, tick) in
            [(0, 50, 50), (51, 50, 100), (51, 100, 100), (1_030, 200, 1_200), (200, 200, 400)]
        {
            assert_eq!(tick_after(origin, origin + ms(now), ms(period)), origin + ms(tick));
        }
    }
}
