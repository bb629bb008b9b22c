//! Runs new libraries to learn their functions.
//!
//! That happens on a thread of its own: a slow library must not hold up a shard or the renewal of a lease.

use std::sync::Arc;
use std::time::{Duration, Instant};

use carousel_cluster::config::StoredLibrary;
use carousel_cluster::limits::LIBRARIES_BYTES_MAX;
use carousel_node::scripting::stored;
use carousel_script::Library;
use carousel_store::rdb::{self, LoadError};
use tokio::sync::oneshot;

use crate::catalog::error::StoreError;
use crate::error::{RequestError, Result};

const STACK_BYTES: usize = 8 << 20;

const _: () = assert!(carousel_script::limits::DECLARATIONS_BYTES_MAX == LIBRARIES_BYTES_MAX);

type Checked = Result<Vec<Arc<StoredLibrary>>>;

pub(super) async fn sources(sources: Vec<Vec<u8>>, time_max: Option<Duration>) -> Checked {
    on_thread(move || load_all(&sources, time_max)).await
}

/// Checks the libraries in a payload of `FUNCTION DUMP`.
pub(super) async fn payload(payload: Vec<u8>, time_max: Option<Duration>) -> Checked {
    on_thread(move || match rdb::functions::load_within(&payload, LIBRARIES_BYTES_MAX) {
        Ok(sources) => load_all(&sources, time_max),
        Err(LoadError::VersionOrChecksum) => Err(StoreError::PayloadVersion.into()),
        Err(LoadError::TooLong) => Err(StoreError::LibrariesTooLarge.into()),
        Err(_) => Err(StoreError::NoPayload.into()),
    })
    .await
}

fn load_all(sources: &[Vec<u8>], time_max: Option<Duration>) -> Checked {
    let started = Instant::now();
    let mut is_late = || time_max.is_some_and(|time_max| started.elapsed() > time_max);
    let mut bytes = 0;
    let load = |source: &Vec<u8>| {
        let library = Library::load(source, &mut is_late).map_err(RequestError::Library)?;
        for function in library.declarations() {
            bytes += function.name.len() + function.description.as_ref().map_or(0, Vec::len);
        }
        if bytes <= LIBRARIES_BYTES_MAX {
            Ok(stored(&library))
        } else {
            Err(StoreError::LibrariesTooLarge.into())
        }
    };
    sources.iter().map(load).collect()
}

async fn on_thread(work: impl FnOnce() -> Checked + Send + 'static) -> Checked {
    let (sender, result) = oneshot::channel();
    std::thread::Builder::new()
        .name("function-load".into())
        .stack_size(STACK_BYTES)
        .spawn(move || drop(sender.send(work())))
        .map_err(|error| StoreError::Thread { error })?;
    result.await.expect("the thread sends its result")
}
