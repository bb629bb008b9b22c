//! What a node's shards share about Lua code: the script cache, the function libraries and the running scripts.
//!
//! `carousel_script` runs the code. The control thread stores the libraries and publishes them here.

mod cache;
mod functions;
mod local;
mod running;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub use cache::ScriptCache;
use carousel_cluster::config::Libraries;
pub use functions::{Functions, stored};
pub use local::LocalScripts;
use parking_lot::Mutex;
pub use running::{Kind, RunGuard, Running};

/// The reply to `EVALSHA` with an unknown digest.
pub const NOSCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";
/// The reply to `FCALL` with an unknown name.
pub const NO_FUNCTION: &str = "ERR Function not found";

/// A node's scripts and functions.
#[derive(Default)]
pub struct Scripts {
    pub cache: ScriptCache,
    pub running: Running,
    functions: Mutex<Arc<Functions>>,
    /// Grows whenever `functions` changes.
    functions_generation: AtomicU64,
    /// The version of the cluster's state that `functions` is from.
    state_version: AtomicU64,
}

impl Scripts {
    /// The current libraries.
    pub fn functions(&self) -> Arc<Functions> {
        self.functions.lock().clone()
    }

    /// Makes `libraries` the current ones. `state_version` is 0 on a lone node.
    pub fn publish_functions(&self, libraries: &Libraries, state_version: u64) {
        let mut functions = self.functions.lock();
        if let Some(changed) = functions.changed_to(libraries) {
            *functions = Arc::new(changed);
            self.functions_generation.fetch_add(1, Ordering::Release);
        }
        self.state_version.store(state_version, Ordering::Release);
    }

    /// The version of the cluster's state whose libraries `FCALL` uses.
    pub fn state_version(&self) -> u64 {
        self.state_version.load(Ordering::Acquire)
    }
}
