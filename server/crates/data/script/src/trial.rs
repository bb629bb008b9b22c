//! Whether a script has shown that it stays in the slot of its declared keys.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

/// The runs that a script needs to pass its trial.
const RUNS_TO_PASS: u32 = 32;
/// In place of the number of missing runs: the script can no longer pass.
const FAILED: u32 = u32::MAX;

/// What one node has seen of the slots that a script or function uses.
#[derive(Debug)]
pub struct Trial {
    id: u64,
    runs_missing: AtomicU32,
}

impl Trial {
    pub(crate) fn new(id: u64) -> Self {
        Self { id, runs_missing: AtomicU32::new(RUNS_TO_PASS) }
    }

    /// Names the code on all nodes. Clusters store it, so its derivation must not change.
    #[inline]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Whether the script has stayed in its slot often enough, and has never failed.
    #[inline]
    pub fn is_passed(&self) -> bool {
        self.runs_missing.load(Relaxed) == 0
    }

    /// Whether a run has left its slot after a write.
    #[inline]
    pub fn is_failed(&self) -> bool {
        self.runs_missing.load(Relaxed) == FAILED
    }

    /// Counts a run that has changed keys, and has stayed in its slot.
    pub fn count_run(&self) {
        let next = |missing: u32| if missing == FAILED { None } else { missing.checked_sub(1) };
        let _ = self.runs_missing.fetch_update(Relaxed, Relaxed, next);
    }

    /// Lets the script pass without further runs, unless it has failed.
    pub fn waive(&self) {
        let _ = self.runs_missing.fetch_update(Relaxed, Relaxed, |missing| (missing != FAILED).then_some(0));
    }

    /// Records that a run has left its slot after a write. Returns whether it is the first.
    pub fn fail(&self) -> bool {
        self.runs_missing.swap(FAILED, Relaxed) != FAILED
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Declaration, Flags, Library, Script};

    #[test]
    fn a_script_passes_after_enough_runs_and_never_again_after_a_failure() {
        let trial = Trial::new(1);
        for _ in 0..RUNS_TO_PASS {
            assert!(!trial.is_passed());
            trial.count_run();
        }
        trial.count_run();
        assert!(trial.is_passed());
        assert!(trial.fail());
        assert!(!trial.fail());
        trial.count_run();
        trial.waive();
        assert!(trial.is_failed() && !trial.is_passed());
    }

    #[test]
    fn the_id_of_a_script_is_the_start_of_its_digest() {
        let script = Script::new(b"return 1").unwrap();
        assert_eq!(script.trial().id().to_le_bytes(), [0xe0, 0xe1, 0xf9, 0xfa, 0xbf, 0xc9, 0xd4, 0x80]);
    }

    #[test]
    fn the_id_of_a_function_depends_on_its_name_and_on_the_source_of_its_library() {
        let ids = |source: &[u8]| {
            let declare =
                |name: &str| Declaration { name: name.into(), description: None, flags: Flags::NONE };
            let library = Library::from_parts("lib".into(), source, vec![declare("a"), declare("b")]);
            library.functions().map(|function| function.trial().id()).collect::<Vec<_>>()
        };
        assert_eq!(ids(b"one"), ids(b"one"));
        assert_ne!(ids(b"one")[0], ids(b"one")[1]);
        assert_ne!(ids(b"one")[0], ids(b"two")[0]);
    }
}
