//! The calls of zstd for the runs of lists. A run is long enough to need no dictionary.

use std::cell::RefCell;

use zstd::zstd_safe::{CCtx, DCtx, compress_bound};

/// Level 3 makes a run of jobs no smaller.
const LEVEL: i32 = 1;

thread_local! {
    // Working memory. No result depends on what a context has done before.
    static COMPRESSING: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static EXPANDING: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// Returns the frame of these bytes.
pub(crate) fn compress(bytes: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(compress_bound(bytes.len()));
    let written = COMPRESSING.with_borrow_mut(|context| context.compress(&mut frame, bytes, LEVEL));
    written.expect("the buffer holds any frame");
    frame
}

/// Expands a frame into `bytes`.
///
/// # Panics
/// If the frame does not expand to exactly that length. Memory is then damaged, and no reply may be made of it.
pub(crate) fn expand(frame: &[u8], bytes: &mut [u8]) {
    let expanded = EXPANDING.with_borrow_mut(|context| context.decompress(bytes, frame));
    assert_eq!(expanded, Ok(bytes.len()), "a compressed run expands to its length");
}
