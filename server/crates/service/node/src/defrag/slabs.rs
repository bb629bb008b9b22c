//! Asks jemalloc which allocations lie in sparse slabs, and moves them. Source: `experimental.utilization.query` in its `ctl.c`.

use std::alloc::Layout;
use std::ffi::{CStr, c_uint};
use std::ptr::NonNull;

use carousel_store::Mover;
use tikv_jemalloc_sys::{
    MALLOCX_ALIGN, MALLOCX_ARENA, MALLOCX_TCACHE_NONE, mallctlbymib, mallctlnametomib, mallocx, sdallocx,
};

/// A [`Mover`] for jemalloc.
pub struct Slabs {
    utilization: Control,
    arena: Control,
    /// The bytes of the slabs that moves have emptied.
    pub(super) freed_bytes: u64,
}

/// The slab of an allocation, and its *bin*: all slabs of that size class in that arena.
#[derive(Default)]
#[repr(C)]
struct Utilization {
    /// The address of the slab that the bin fills next.
    next_slab: usize,
    free: usize,
    regions: usize,
    slab_bytes: usize,
    bin_free: usize,
    bin_regions: usize,
}

impl Utilization {
    fn is_sparse(&self, address: usize) -> bool {
        let is_next = (self.next_slab..self.next_slab + self.slab_bytes).contains(&address);
        // Slabs that are much fuller than the mean stay. Those near it must move, or equally sparse ones would never empty.
        self.bin_free >= self.regions
            && 2 * self.free * self.bin_regions > self.bin_free * self.regions
            && !is_next
    }
}

impl Slabs {
    /// `None` unless jemalloc is the global allocator.
    pub fn new() -> Option<Self> {
        let allocated = tikv_jemalloc_ctl::thread::allocatedp::read().ok()?;
        let before = allocated.get();
        drop(std::hint::black_box(Box::new(0_u8)));
        (allocated.get() != before).then_some(Self {
            utilization: Control::named(c"experimental.utilization.query")?,
            arena: Control::named(c"arenas.lookup")?,
            freed_bytes: 0,
        })
    }
}

// SAFETY: jemalloc is the global allocator (`new`), and gets the layout's size and alignment.
unsafe impl Mover for Slabs {
    unsafe fn better_place(&mut self, old: NonNull<u8>, layout: Layout) -> Option<NonNull<u8>> {
        // SAFETY: `old` is jemalloc's, and these are the types that the controls return.
        unsafe {
            let slab =
                self.utilization.ask::<Utilization>(old).filter(|slab| slab.is_sparse(old.addr().get()))?;
            if slab.free + 1 == slab.regions {
                self.freed_bytes += slab.slab_bytes as u64;
            }
            // Another arena would need new pages until the old slabs are empty. The thread's cache would return a hole in any slab.
            let arena = MALLOCX_ARENA(self.arena.ask::<c_uint>(old)? as usize);
            NonNull::new(
                mallocx(layout.size(), arena | MALLOCX_TCACHE_NONE | MALLOCX_ALIGN(layout.align())).cast(),
            )
        }
    }

    unsafe fn free(&mut self, old: NonNull<u8>, layout: Layout) {
        // SAFETY: the caller's promise.
        unsafe {
            sdallocx(old.as_ptr().cast(), layout.size(), MALLOCX_TCACHE_NONE | MALLOCX_ALIGN(layout.align()))
        }
    }
}

/// The numeric name of one of jemalloc's controls.
struct Control([usize; 4], usize);

impl Control {
    fn named(name: &CStr) -> Option<Self> {
        let mut control = Self([0; 4], 4);
        // SAFETY: the array has the given length.
        (unsafe { mallctlnametomib(name.as_ptr(), control.0.as_mut_ptr(), &raw mut control.1) } == 0)
            .then_some(control)
    }

    /// # Safety
    /// The control takes the address of an allocation, which `allocation` is, and returns a `T`.
    unsafe fn ask<T: Default>(&self, mut allocation: NonNull<u8>) -> Option<T> {
        let mut answer = T::default();
        let mut len = size_of::<T>();
        // SAFETY: the caller's promise; both lengths are those of the variables.
        let code = unsafe {
            mallctlbymib(
                self.0.as_ptr(),
                self.1,
                (&raw mut answer).cast(),
                &raw mut len,
                (&raw mut allocation).cast(),
                size_of::<usize>(),
            )
        };
        (code == 0).then_some(answer)
    }
}
