//! Waiting for a descriptor that several threads read.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use carousel_runtime::{Readiness, Runtime};

use super::{read_exactly, run, socket_pair, write_all};

pub fn a_descriptor_is_reported_for_as_long_as_it_has_input<R: Runtime>() {
    run::<R, _, _>(async || {
        let (mut ours, mut theirs) = socket_pair();
        let readiness = Readiness::new(Arc::new(ours.try_clone().unwrap().into())).unwrap();
        write_all(&mut theirs, b"abc");
        for byte in b"abc" {
            readiness.wait().await.unwrap();
            assert_eq!(read_exactly(&mut ours, 1), [*byte]);
        }
    });
}

pub fn a_descriptor_that_stays_ready_starves_no_task<R: Runtime>() {
    run::<R, _, _>(async || {
        let (ours, mut theirs) = socket_pair();
        let readiness = Readiness::new(Arc::new(ours.into())).unwrap();
        write_all(&mut theirs, b"a");
        readiness.wait().await.unwrap();
        let has_run = Rc::new(Cell::new(false));
        let flag = has_run.clone();
        R::spawn(async move {
            R::sleep(Duration::from_millis(1)).await;
            flag.set(true);
        });
        while !has_run.get() {
            readiness.wait().await.unwrap();
        }
    });
}
