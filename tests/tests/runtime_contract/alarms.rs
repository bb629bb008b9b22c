//! Alarms and doorbells.

use std::fs::File;
use std::future::poll_fn;
use std::io::Write;
use std::os::fd::AsFd;
use std::task::Poll;
use std::time::Duration;

use carousel_runtime::{Alarm, Doorbell, Runtime, clock};

use super::run;

const MS: u64 = 1_000_000;

async fn ring_of(alarm: &mut Alarm) -> u64 {
    poll_fn(|context| if alarm.has_rung(context) { Poll::Ready(clock::now_ns()) } else { Poll::Pending })
        .await
}

async fn has_rung(alarm: &mut Alarm) -> bool {
    poll_fn(|context| Poll::Ready(alarm.has_rung(context))).await
}

pub fn an_alarm_rings_once_at_its_last_time_and_never_early<R: Runtime>() {
    run::<R, _, _>(async || {
        for mut alarm in [Alarm::default(), Alarm::precise()] {
            for (first_ns, last_ns) in [(MS, 20 * MS), (3_600_000 * MS, MS / 4), (MS, 0)] {
                alarm.set(Some(clock::now_ns() + first_ns));
                // The first time may pass before it is replaced.
                R::sleep(Duration::from_millis(3)).await;
                let due_ns = clock::now_ns() + last_ns;
                alarm.set(Some(due_ns));
                assert!(ring_of(&mut alarm).await >= due_ns);
                assert!(!has_rung(&mut alarm).await);
            }
            alarm.set(Some(clock::now_ns()));
            alarm.set(None);
            R::sleep(Duration::from_millis(3)).await;
            assert!(!has_rung(&mut alarm).await);
        }
    });
}

pub fn a_doorbell_wakes_its_task_after_each_ring<R: Runtime>() {
    let has_doorbells = cfg!(target_os = "linux") && R::name() != "glommio";
    run::<R, _, _>(async move || {
        let Ok(doorbell) = Doorbell::new() else { return assert!(!has_doorbells) };
        let mut button = File::from(doorbell.as_fd().try_clone_to_owned().unwrap());
        button.write_all(&1_u64.to_ne_bytes()).unwrap();
        doorbell.wait().await.unwrap();
        for _ in 0..3 {
            let ringer = std::thread::spawn(move || {
                std::thread::sleep(Duration::from_millis(5));
                let rung_ns = clock::now_ns();
                button.write_all(&1_u64.to_ne_bytes()).unwrap();
                (button, rung_ns)
            });
            doorbell.wait().await.unwrap();
            let woken_ns = clock::now_ns();
            let rung_ns;
            (button, rung_ns) = ringer.join().unwrap();
            assert!(woken_ns >= rung_ns, "an earlier ring has counted twice");
        }
    });
}
