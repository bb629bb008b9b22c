//! Which processors this process may use, and binding threads to them.

use std::num::NonZeroUsize;
use std::{fmt, io};

use crate::platform;

/// A processor, by the kernel's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CpuId(usize);

impl CpuId {
    /// The processor with this number, if it is below the kernel interface's bound.
    pub fn new(raw: usize) -> Option<Self> {
        (raw < platform::CPUS_MAX).then_some(Self(raw))
    }

    /// The kernel's number.
    pub fn get(self) -> usize {
        self.0
    }
}

impl fmt::Display for CpuId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Whether the threads of shards are bound to processors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pinning {
    /// As `Yes`, unless a quota gives the process fewer processors than it may run on.
    Auto,
    /// Shard `i` runs on the `i`-th allowed processor.
    Yes,
    /// The kernel places the threads: for several nodes on one machine, which would otherwise all crowd its first processors.
    No,
}

impl Pinning {
    /// All values, in the order of [`Self::NAMES`].
    pub const ALL: &'static [Self] = &[Self::Auto, Self::Yes, Self::No];
    /// Their names in settings.
    pub const NAMES: &'static [&'static str] = &["auto", "yes", "no"];

    /// Its name in settings.
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// The processor of each of `shards` shards; `None` where the kernel places them. Call it on the main thread before
    /// any shard starts, as a thread that is bound already sees only its own processor.
    ///
    /// More shards than processors share them in turn. Errors: those of `sched_getaffinity(2)`.
    pub fn assign(self, shards: usize) -> io::Result<Vec<Option<CpuId>>> {
        if !platform::CAN_BIND {
            return Ok(vec![None; shards]);
        }
        let cpus = allowed_cpus()?;
        assert!(!cpus.is_empty(), "a running thread is allowed on some processor");
        Ok(self.places(shards, &cpus, default_shards()))
    }

    /// The processor of each shard, of those that are allowed, where the process gets the time of so many.
    fn places(self, shards: usize, allowed: &[CpuId], granted: usize) -> Vec<Option<CpuId>> {
        let pins = match self {
            Self::No => false,
            Self::Yes => true,
            // A quota leaves all processors to all containers of a machine, which would meet on the first.
            Self::Auto => granted >= allowed.len(),
        };
        (0..shards).map(|shard| pins.then(|| allowed[shard % allowed.len()])).collect()
    }
}

/// The processors that the calling thread may run on, ascending. Errors: those of `sched_getaffinity(2)`.
pub fn allowed_cpus() -> io::Result<Vec<CpuId>> {
    Ok(platform::allowed_cpus()?.map(CpuId).collect())
}

/// Binds the calling thread to one processor. Errors: those of `sched_setaffinity(2)`, such as a processor outside the
/// control group's set.
pub fn bind_thread(cpu: CpuId) -> io::Result<()> {
    platform::bind_thread(cpu.0).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot bind a thread to processor {cpu}: {error}"))
    })
}

/// How many shards a node has unless told: one per processor that it really gets, judged by the affinity mask and the
/// control group's quota (a container limited to 2.5 processors of 64 gets 2), at least one.
pub fn default_shards() -> usize {
    std::thread::available_parallelism().map_or(1, NonZeroUsize::get)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    #[test]
    fn shards_are_spread_over_the_allowed_processors_in_turn() {
        let cpus = allowed_cpus().unwrap();
        let assigned = Pinning::Yes.assign(cpus.len() + 1).unwrap();
        let expected: Vec<_> = cpus.iter().chain(&cpus[..1]).copied().map(Some).collect();
        assert_eq!(assigned, expected);
        assert_eq!(Pinning::No.assign(2).unwrap(), [None, None]);
    }

    #[test]
    fn under_a_quota_the_kernel_places_the_shards_unless_told_otherwise() {
        let cpus: Vec<_> = (0..8).map(CpuId).collect();
        let first = [Some(cpus[0]), Some(cpus[1])];
        assert_eq!(Pinning::Auto.places(2, &cpus, 2), [None, None]);
        assert_eq!(Pinning::Auto.places(2, &cpus, 8), first);
        assert_eq!(Pinning::Yes.places(2, &cpus, 2), first);
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    #[test]
    fn a_bound_thread_is_allowed_on_its_processor_only() {
        let cpu = *allowed_cpus().unwrap().last().unwrap();
        let seen = std::thread::spawn(move || {
            bind_thread(cpu).unwrap();
            allowed_cpus().unwrap()
        });
        assert_eq!(seen.join().unwrap(), [cpu]);
    }

    #[test]
    fn the_default_number_of_shards_is_within_the_allowed_processors() {
        let shards = default_shards();
        assert!((1..=allowed_cpus().unwrap().len()).contains(&shards), "{shards}");
    }
}
