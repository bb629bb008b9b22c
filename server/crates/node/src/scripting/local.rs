//! A shard's own index of scripts and functions.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use carousel_script::{Function, Script, Sha, SourceError};
use rapidhash::RapidHashMap;

use super::Scripts;

/// Remembers what one thread has looked up. A repeated lookup takes no lock and writes no shared memory.
#[derive(Default)]
pub struct LocalScripts {
    scripts: RapidHashMap<Sha, Rc<Script>>,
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
        let sha = Sha::parse(hex)?;
        self.remembered(shared, &sha).or_else(|| Some(self.remember(shared.cache.get(&sha)?)))
    }

    /// The script of an `EVAL`. A new one is checked and added to the node's cache.
    pub fn by_source(&mut self, shared: &Scripts, source: &[u8]) -> Result<Rc<Script>, SourceError> {
        let sha = Sha::of(source);
        match self.remembered(shared, &sha) {
            Some(script) => Ok(script),
            None => Ok(self.remember(shared.cache.get_or_add(&sha, source)?)),
        }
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
    fn remembered(&mut self, shared: &Scripts, sha: &Sha) -> Option<Rc<Script>> {
        let generation = shared.cache.generation();
        if std::mem::replace(&mut self.scripts_generation, generation) != generation {
            self.scripts = RapidHashMap::default();
        }
        self.scripts.get(sha).cloned()
    }

    fn remember(&mut self, script: Script) -> Rc<Script> {
        let script = Rc::new(script);
        self.scripts.insert(script.sha(), script.clone());
        script
    }
}
