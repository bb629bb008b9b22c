//! Turns a failed read of a mapped file into an error message that names the file.
//!
//! The kernel reports such a read with SIGBUS, which would end the process without a word. The read cannot be resumed, so the
//! process still ends. The handler may interrupt anything, so it does not allocate or lock.

use std::ffi::{CStr, CString, c_int, c_void};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::OnceLock;

use rustix::fs::{Mode, OFlags};

/// A line of `/proc/self/maps` has a path and less than 128 other bytes.
const LINE_BYTES_MAX: usize = libc::PATH_MAX as usize + 128;
const ADVICE: &[u8] =
    b": the disk failed, or another program truncated the file. Check the disk, then restart the node\n";

static LOG_FILE: OnceLock<CString> = OnceLock::new();

/// From now on, a failed read of a mapped file ends the process with exit code 1. One line goes to standard error, and to
/// `log_file` if that exists.
///
/// # Errors
/// The signal handler cannot be installed.
pub fn report_read_faults(log_file: Option<&Path>) -> io::Result<()> {
    if let Some(path) = log_file {
        let _ = LOG_FILE.set(CString::new(path.as_os_str().as_bytes())?);
    }
    // SAFETY: all zeros is a valid `sigaction` with an empty mask. The handler has the signature that `SA_SIGINFO` asks for.
    let result = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = on_bus_error as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO;
        libc::sigaction(libc::SIGBUS, &action, std::ptr::null_mut())
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

extern "C" fn on_bus_error(_: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    // SAFETY: the kernel passes a valid `siginfo_t`, whose address is set for this code.
    let address = unsafe { ((*info).si_code == libc::BUS_ADRERR).then(|| (*info).si_addr() as usize) };
    let mut line = [0; LINE_BYTES_MAX];
    let Some(file) = address.and_then(|address| file_mapped_at(address, &mut line)) else {
        // SAFETY: both calls are async-signal-safe. The signal ends the process when this handler returns.
        unsafe {
            libc::signal(libc::SIGBUS, libc::SIG_DFL);
            libc::raise(libc::SIGBUS);
        }
        return;
    };
    let parts = [&b"carousel-server: cannot read "[..], file, ADVICE].map(io::IoSlice::new);
    if let Some(log) = LOG_FILE.get().and_then(|path| open(path, OFlags::WRONLY | OFlags::APPEND)) {
        let _ = rustix::io::writev(log, &parts);
    }
    // SAFETY: `IoSlice` has the layout of `iovec`, and both calls are async-signal-safe.
    unsafe {
        libc::writev(libc::STDERR_FILENO, parts.as_ptr().cast(), parts.len() as c_int);
        libc::_exit(1)
    }
}

fn open(path: &CStr, flags: OFlags) -> Option<rustix::fd::OwnedFd> {
    rustix::fs::open(path, flags | OFlags::CLOEXEC, Mode::empty()).ok()
}

/// Looks the address up in `/proc/self/maps`. The result is a part of `line`.
fn file_mapped_at(address: usize, line: &mut [u8]) -> Option<&[u8]> {
    let maps = open(c"/proc/self/maps", OFlags::RDONLY)?;
    let mut chunk = [0; 1024];
    let mut len = 0;
    loop {
        let count = rustix::io::read(&maps, &mut chunk[..]).ok().filter(|count| *count > 0)?;
        for &byte in &chunk[..count] {
            if byte != b'\n' {
                *line.get_mut(len)? = byte;
                len += 1;
            } else if covers(&line[..len], address) == Some(true) {
                let start = line[..len].iter().position(|byte| *byte == b'/')?;
                return Some(&line[start..len]);
            } else {
                len = 0;
            }
        }
    }
}

/// A line begins with its range of addresses: `7f00-7f80 r--s ...`.
fn covers(line: &[u8], address: usize) -> Option<bool> {
    let range = std::str::from_utf8(line.split(|byte| *byte == b' ').next()?).ok()?;
    let (start, end) = range.split_once('-')?;
    Some((usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?).contains(&address))
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::fs;

    use super::*;
    use crate::storage::Storage;
    use crate::storage::disk::DiskStorage;

    /// The test runs itself again as a child, which has the fault.
    #[test]
    fn a_failed_read_of_a_mapped_file_names_the_file() {
        const DIR: &str = "CAROUSEL_TEST_READ_FAULT_DIR";
        if let Some(dir) = std::env::var_os(DIR) {
            let path = Path::new(&dir).join("a segment.log");
            report_read_faults(Some(&Path::new(&dir).join("output"))).unwrap();
            fs::write(&path, vec![1; 1 << 18]).unwrap();
            let map = DiskStorage.map(&path).unwrap();
            fs::write(&path, b"").unwrap();
            panic!("read {} beyond the end of the file", std::hint::black_box(&map)[1 << 17]);
        }
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().canonicalize().unwrap();
        fs::write(dir.join("output"), "earlier\n").unwrap();
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        let ended = child.arg("a_failed_read_of_a_mapped_file").env(DIR, &dir).output().unwrap();
        let said = String::from_utf8(ended.stderr).unwrap();
        assert_eq!(ended.status.code(), Some(1), "{said}");
        let start = format!("carousel-server: cannot read {}/a segment.log: the disk failed", dir.display());
        assert!(said.starts_with(&start), "{said}");
        assert_eq!(fs::read_to_string(dir.join("output")).unwrap(), format!("earlier\n{said}"));
    }
}
