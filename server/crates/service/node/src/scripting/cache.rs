//! The node's scripts by their digest.
//!
//! A script of `SCRIPT LOAD` stays until `SCRIPT FLUSH`. One that came with `EVAL` is evicted when there are too many,
//! the least recently used first, because some applications put their data into the source.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use carousel_script::{Script, Sha, SourceError};
use parking_lot::Mutex;

/// The most scripts of `EVAL` that are kept.
const EVAL_SCRIPTS_MAX: usize = 500;
/// The size limit of the scripts of `EVAL` together.
const EVAL_BYTES_MAX: usize = 32 << 20;
/// The size limit of the scripts of `SCRIPT LOAD` together.
const LOADED_BYTES_MAX: usize = 256 << 20;
/// What a script takes besides its source.
const ENTRY_BYTES: usize = 160;
/// The time limit for compiling a new script. The thread does nothing else meanwhile.
const COMPILE_TIME_MAX: Duration = Duration::from_secs(1);

const _: () = assert!(carousel_script::limits::SOURCE_BYTES_MAX + ENTRY_BYTES <= EVAL_BYTES_MAX);

#[derive(Default)]
pub struct ScriptCache {
    contents: Mutex<Contents>,
    /// Grows whenever a script is removed. Shards then drop their own copies.
    generation: AtomicU64,
    evicted: AtomicU64,
}

#[derive(Default)]
struct Contents {
    scripts: HashMap<Sha, Entry>,
    /// The scripts that can be evicted, by their last use.
    evictable: BTreeMap<u64, Sha>,
    uses: u64,
    eval_bytes: usize,
    loaded_bytes: usize,
}

struct Entry {
    script: Script,
    /// Its key in `evictable`; `None` after `SCRIPT LOAD`.
    last_use: Option<u64>,
}

fn bytes_of(script: &Script) -> usize {
    script.source().len() + ENTRY_BYTES
}

fn check(source: &[u8]) -> Result<Script, SourceError> {
    let started = Instant::now();
    Script::with_deadline(source, &mut || started.elapsed() > COMPILE_TIME_MAX)
}

impl ScriptCache {
    /// Finds a script and counts that as a use.
    pub(super) fn get(&self, sha: &Sha) -> Option<Script> {
        let Contents { scripts, evictable, uses, .. } = &mut *self.contents.lock();
        let entry = scripts.get_mut(sha)?;
        if let Some(last_use) = &mut entry.last_use {
            evictable.remove(last_use);
            *uses += 1;
            *last_use = *uses;
            evictable.insert(*uses, *sha);
        }
        Some(entry.script.clone())
    }

    /// The script of an `EVAL` whose source has the digest `sha`.
    pub(super) fn get_or_add(&self, sha: &Sha, source: &[u8]) -> Result<Script, SourceError> {
        if let Some(script) = self.get(sha) {
            return Ok(script);
        }
        let script = check(source)?;
        let contents = &mut *self.contents.lock();
        if let Some(meanwhile) = contents.scripts.get(sha) {
            return Ok(meanwhile.script.clone());
        }
        contents.uses += 1;
        contents.scripts.insert(*sha, Entry { script: script.clone(), last_use: Some(contents.uses) });
        contents.evictable.insert(contents.uses, *sha);
        contents.eval_bytes += bytes_of(&script);
        while contents.evictable.len() > EVAL_SCRIPTS_MAX || contents.eval_bytes > EVAL_BYTES_MAX {
            let (_, oldest) = contents.evictable.pop_first().expect("the limits exceed one script");
            contents.eval_bytes -= bytes_of(&contents.scripts.remove(&oldest).expect("it is listed").script);
            self.evicted.fetch_add(1, Ordering::Relaxed);
            self.generation.fetch_add(1, Ordering::Release);
        }
        Ok(script)
    }

    /// `SCRIPT LOAD`.
    ///
    /// # Errors
    /// The text of an error reply.
    pub fn load(&self, source: &[u8]) -> Result<Sha, String> {
        let sha = Sha::of(source);
        let script = self.get(&sha).map_or_else(|| check(source), Ok).map_err(|error| error.to_string())?;
        let contents = &mut *self.contents.lock();
        if contents.scripts.get(&sha).is_some_and(|entry| entry.last_use.is_none()) {
            return Ok(sha);
        }
        let bytes = bytes_of(&script);
        if contents.loaded_bytes + bytes > LOADED_BYTES_MAX {
            return Err(format!(
                "ERR the script cache is full ({LOADED_BYTES_MAX} bytes). Empty it with SCRIPT FLUSH"
            ));
        }
        contents.loaded_bytes += bytes;
        let entry = contents.scripts.entry(sha).or_insert(Entry { script, last_use: None });
        if let Some(last_use) = entry.last_use.take() {
            contents.evictable.remove(&last_use);
            contents.eval_bytes -= bytes;
        }
        Ok(sha)
    }

    pub fn contains(&self, sha: &Sha) -> bool {
        self.contents.lock().scripts.contains_key(sha)
    }

    pub fn flush(&self) {
        let mut contents = self.contents.lock();
        let flushed = std::mem::take(&mut *contents);
        self.generation.fetch_add(1, Ordering::Release);
        drop(contents);
        drop(flushed);
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    pub fn count(&self) -> usize {
        self.contents.lock().scripts.len()
    }

    pub fn bytes(&self) -> usize {
        let contents = self.contents.lock();
        contents.eval_bytes + contents.loaded_bytes
    }

    /// The number of scripts evicted since the start.
    pub fn evicted(&self) -> u64 {
        self.evicted.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{LocalScripts, Scripts};
    use super::*;

    fn hex(source: &str) -> String {
        Sha::of(source.as_bytes()).to_string()
    }

    #[test]
    fn only_unused_scripts_of_eval_are_evicted() {
        let scripts = Scripts::default();
        let mut local = LocalScripts::default();
        for source in ["return 'idle'", "return 'busy'", "return 'loaded'"] {
            local.by_source(&scripts, source.as_bytes()).unwrap();
        }
        scripts.cache.load(b"return 'loaded'").unwrap();
        for number in 0..3 * EVAL_SCRIPTS_MAX {
            local.by_source(&scripts, format!("return {number}").as_bytes()).unwrap();
            assert!(local.by_sha(&scripts, hex("return 'busy'").as_bytes()).is_some(), "after {number}");
        }
        assert!(local.by_sha(&scripts, hex("return 'idle'").as_bytes()).is_none());
        assert!(local.by_sha(&scripts, hex("return 'loaded'").as_bytes()).is_some());
        assert_eq!(scripts.cache.count(), EVAL_SCRIPTS_MAX + 1);
    }

    #[test]
    fn a_flush_reaches_every_shard() {
        let scripts = Scripts::default();
        let mut local = LocalScripts::default();
        let sha = scripts.cache.load(b"return 1").unwrap().to_string();
        assert!(local.by_sha(&scripts, sha.as_bytes()).is_some());
        scripts.cache.flush();
        assert!(local.by_sha(&scripts, sha.as_bytes()).is_none());
        assert!(local.by_source(&scripts, b"return +").is_err());
        assert_eq!((scripts.cache.count(), scripts.cache.bytes()), (0, 0));
    }
}
