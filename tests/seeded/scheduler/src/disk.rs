//! The nodes' disks: files on a tmpfs, with simulated delays and errors. Every change goes into the [`journal`].

use std::ffi::{CStr, c_char, c_int, c_uint};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::slice;

use crate::baton::Baton;
use crate::descriptors::{joined, status_of};
use crate::journal::{self, Entry, Record};
use crate::{fail, machine};

const SYNC_NS_MIN: u64 = 50_000;
const STALL_PAUSE_NS: u64 = 20_000_000;
const BLOCK_BYTES: usize = 4096;
const DISK_BLOCKS: u64 = 1 << 24;

/// The status of a file on a node's disk, as soon as that disk responds. `None` for other descriptors.
fn await_disk(baton: &mut Baton, fd: c_int) -> Option<libc::stat64> {
    baton.point();
    loop {
        let status = status_of(fd).filter(|status| status.st_dev == baton.controls.disk_device)?;
        if !baton.host().is_disk_stalled {
            return Some(status);
        }
        baton.sleep(STALL_PAUSE_NS);
    }
}

fn await_device(baton: &mut Baton) {
    let ns_max = baton.host().sync_ns;
    let ns = baton.random_ns(SYNC_NS_MIN, ns_max);
    baton.sleep(ns);
}

/// The error of a change that needs the file to have this length.
fn refusal(baton: &Baton, status: &libc::stat64, len: i64) -> Option<c_int> {
    match baton.host() {
        host if host.fails_writes => Some(libc::EIO),
        host if host.is_disk_full && len > status.st_size => Some(libc::ENOSPC),
        _ => None,
    }
}

/// Writes at an offset, or at the descriptor's position.
pub fn write_bytes(baton: &mut Baton, fd: c_int, bytes: &[u8], offset: Option<i64>) -> isize {
    // SAFETY: the bytes have that length.
    let write = || unsafe {
        match offset {
            Some(offset) => libc::pwrite64(fd, bytes.as_ptr().cast(), bytes.len(), offset),
            None => libc::write(fd, bytes.as_ptr().cast(), bytes.len()),
        }
    };
    // Whole blocks may be written with direct I/O, which waits for the device. A sync that begins meanwhile does not cover them.
    if offset.is_some_and(|offset| (offset as usize | bytes.len()).is_multiple_of(BLOCK_BYTES)) {
        await_device(baton);
    }
    let Some(status) = await_disk(baton, fd) else { return write() };
    // SAFETY: the calls take no pointer.
    let offset = offset.unwrap_or_else(|| unsafe {
        let appends = libc::fcntl(fd, libc::F_GETFL) & libc::O_APPEND != 0;
        if appends { status.st_size } else { libc::lseek64(fd, 0, libc::SEEK_CUR) }
    });
    if let Some(error) = refusal(baton, &status, offset + bytes.len() as i64) {
        return fail(error);
    }
    let written = write();
    if written > 0 {
        journal::append(
            baton,
            Record::Write { file: status.st_ino, offset, bytes: &bytes[..written as usize] },
        );
    }
    written
}

fn resize(baton: &mut Baton, fd: c_int, status: &libc::stat64, len: i64) -> c_int {
    if let Some(error) = refusal(baton, status, len) {
        return fail(error);
    }
    journal::append(baton, Record::Resize { file: status.st_ino, len });
    // SAFETY: the call takes no pointer.
    unsafe { libc::ftruncate64(fd, len) }
}

/// A sync covers only what was written before it began.
fn sync(baton: &mut Baton, fd: c_int) -> c_int {
    let position = journal::position(baton);
    await_device(baton);
    match await_disk(baton, fd) {
        Some(_) if baton.host().fails_syncs => return fail(libc::EIO),
        Some(status) => journal::append(baton, Record::Sync { inode: status.st_ino, position }),
        None => {}
    }
    0
}

fn path_of(directory: c_int, path: &CStr) -> PathBuf {
    let base = if directory == libc::AT_FDCWD { ".".into() } else { format!("/proc/self/fd/{directory}") };
    Path::new(&base).join(&*path.to_string_lossy())
}

/// The directory entry of a path on a node's disk. It need not exist.
fn entry_of(baton: &Baton, path: &Path) -> Option<Entry> {
    let directory =
        path.parent()?.metadata().ok().filter(|status| status.dev() == baton.controls.disk_device)?;
    Some(Entry { directory: directory.ino(), name: path.file_name()?.to_str()?.into() })
}

/// Runs a call that may create or remove the path, and records what it has done.
fn change_entry(baton: &mut Baton, path: &Path, call: impl FnOnce() -> c_int) -> c_int {
    baton.point();
    let Some(entry) = &entry_of(baton, path) else { return call() };
    let before = path.metadata();
    let result = call();
    if result < 0 {
        return result;
    }
    let record = match (before, path.metadata()) {
        (Err(_), Ok(new)) => Record::Create { entry, inode: new.ino(), is_directory: new.is_dir() },
        (Ok(_), Err(_)) => Record::Remove { entry },
        (Ok(old), Ok(new)) if old.len() != new.len() => {
            Record::Resize { file: new.ino(), len: new.len() as i64 }
        }
        _ => return result,
    };
    journal::append(baton, record);
    result
}

intercept! {
    fn open64(path: *const c_char, flags: c_int, mode: c_uint) -> c_int = |baton, real| {
        let name = CStr::from_ptr(path);
        machine::open_simulated(baton, name).unwrap_or_else(|| match flags & (libc::O_CREAT | libc::O_TRUNC) {
            0 => real(path, flags, mode),
            _ => change_entry(baton, &path_of(libc::AT_FDCWD, name), || real(path, flags, mode)),
        })
    };

    fn mkdir(path: *const c_char, mode: c_uint) -> c_int = |baton, real| {
        change_entry(baton, &path_of(libc::AT_FDCWD, CStr::from_ptr(path)), || real(path, mode))
    };

    fn unlink(path: *const c_char) -> c_int = |baton, real| {
        change_entry(baton, &path_of(libc::AT_FDCWD, CStr::from_ptr(path)), || real(path))
    };

    fn unlinkat(directory: c_int, path: *const c_char, flags: c_int) -> c_int = |baton, real| {
        change_entry(baton, &path_of(directory, CStr::from_ptr(path)), || real(directory, path, flags))
    };

    fn rename(old: *const c_char, new: *const c_char) -> c_int = |baton, real| {
        baton.point();
        if real(old, new) < 0 {
            return -1;
        }
        let [old, new] = [old, new].map(|path| path_of(libc::AT_FDCWD, CStr::from_ptr(path)));
        if let (Some(from), Some(to), Ok(status)) = (&entry_of(baton, &old), &entry_of(baton, &new), new.metadata()) {
            journal::append(baton, Record::Rename { from, to, inode: status.ino() });
        }
        0
    };

    fn pwrite64(fd: c_int, buffer: *const u8, len: usize, offset: i64) -> isize = |baton, _| {
        write_bytes(baton, fd, slice::from_raw_parts(buffer, len), Some(offset))
    };

    fn pwritev64(fd: c_int, parts: *const libc::iovec, count: c_int, offset: i64) -> isize = |baton, _| {
        write_bytes(baton, fd, &joined(parts, count as usize), Some(offset))
    };

    fn ftruncate64(fd: c_int, len: i64) -> c_int = |baton, real| {
        await_disk(baton, fd).map_or_else(|| real(fd, len), |status| resize(baton, fd, &status, len))
    };

    /// Files stay sparse, because tmpfs would take long to clear their pages.
    fn fallocate64(fd: c_int, mode: c_int, offset: i64, len: i64) -> c_int = |baton, real| {
        match (await_disk(baton, fd), mode) {
            (None, _) => real(fd, mode, offset, len),
            (Some(status), 0) => resize(baton, fd, &status, status.st_size.max(offset + len)),
            (Some(status), libc::FALLOC_FL_ZERO_RANGE) if offset + len <= status.st_size => {
                journal::append(baton, Record::Zero { file: status.st_ino, offset, len });
                real(fd, libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE, offset, len)
            }
            (Some(_), _) => fail(libc::EOPNOTSUPP),
        }
    };

    fn fsync(fd: c_int) -> c_int = |baton, _| sync(baton, fd);

    fn fdatasync(fd: c_int) -> c_int = |baton, _| sync(baton, fd);

    fn statvfs64(path: *const c_char, status: *mut libc::statvfs64) -> c_int = |baton, real| {
        let result = real(path, status);
        let free = if baton.host().is_disk_full { 0 } else { DISK_BLOCKS };
        ((*status).f_blocks, (*status).f_bfree, (*status).f_bavail) = (DISK_BLOCKS, free, free);
        result
    };
}
