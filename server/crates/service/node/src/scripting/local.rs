//! A shard's own index of scripts and functions.

use std::hash::BuildHasher as _;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use carousel_script::{Function, Script, Sha, SourceError};
use rapidhash::RapidHashMap;

use super::Scripts;

/// Remembers what one thread has looked up. A repeated lookup takes no lock and writes no shared memory.
#[derive(Default)]
pub struct LocalScripts {
    scripts: RapidHashMap<Sha, Rc<Script>>,
    /// The scripts of `EVAL`, by a hash of their source that is far cheaper than SHA-1.
    evaluated: RapidHashMap<u64, Rc<Script>>,
    /// The last script of an `EVALSHA`, with the digest as it was sent. A request looks its script up several times.
    last: Option<([u8; 40], Rc<Script>)>,
    scripts_generation: u64,
    /// By lower-case name.
    functions: RapidHashMap<Vec<u8>, Rc<Function>>,
    functions_generation: u64,
    lower_case: Vec<u8>,
}

/// The buffer for a function's name keeps at most this capacity.
const NAME_BYTES_KEPT: usize = 256;

impl LocalScripts {
    /// The script of an `EVALSHA`.
    pub fn by_sha(&mut self, shared: &Scripts, hex: &[u8]) -> Option<Rc<Script>> {
        let hex: [u8; 40] = hex.try_into().ok()?;
        self.forget_evicted(shared);
        if let Some((_, script)) = self.last.as_ref().filter(|(last, _)| *last == hex) {
            return Some(script.clone());
        }
        let sha = Sha::parse(&hex)?;
        let script =
            self.scripts.get(&sha).cloned().or_else(|| Some(self.remember(shared.cache.get(&sha)?)))?;
        self.last = Some((hex, script.clone()));
        Some(script)
    }

    /// The script of an `EVAL`. A new one is checked and added to the node's cache.
    pub fn by_source(&mut self, shared: &Scripts, source: &[u8]) -> Result<Rc<Script>, SourceError> {
        self.forget_evicted(shared);
        let hash = self.evaluated.hasher().hash_one(source);
        if let Some(script) = self.evaluated.get(&hash).filter(|script| script.source() == source) {
            return Ok(script.clone());
        }
        let script = self.remember(shared.cache.get_or_add(&Sha::of(source), source)?);
        self.evaluated.insert(hash, script.clone());
        Ok(script)
    }

    /// The function of an `FCALL`.
    pub fn function(&mut self, shared: &Scripts, name: &[u8]) -> Option<Rc<Function>> {
        let generation = shared.functions_generation.load(Ordering::Acquire);
        if std::mem::replace(&mut self.functions_generation, generation) != generation {
            self.functions.clear();
        }
        self.lower_case.extend(name.iter().map(u8::to_ascii_lowercase));
        let function = self.functions.get(&self.lower_case).cloned().or_else(|| {
            let function = Rc::new(shared.functions().function(&self.lower_case)?.clone());
            self.functions.insert(self.lower_case.clone(), function.clone());
            Some(function)
        });
        self.lower_case.clear();
        self.lower_case.shrink_to(NAME_BYTES_KEPT);
        function
    }

    /// After an eviction each script is fetched again, which tells the cache that it is still in use.
    fn forget_evicted(&mut self, shared: &Scripts) {
        let generation = shared.cache.generation();
        if std::mem::replace(&mut self.scripts_generation, generation) != generation {
            (self.scripts, self.evaluated, self.last) = Default::default();
        }
    }

    fn remember(&mut self, script: Script) -> Rc<Script> {
        let script = Rc::new(script);
        self.scripts.insert(script.sha(), script.clone());
        script
    }
}
