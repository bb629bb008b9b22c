//! What a restart, the process list and the service manager need of Linux, and the fallbacks.

pub(crate) use system::*;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod system {
    use std::fs::File;
    use std::io;
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::fs::FileExt;
    use std::os::unix::net::SocketAddr;

    use rustix::fs::{MemfdFlags, memfd_create};

    /// A path to this program that works after its file has been replaced.
    pub(crate) const RUNNING_PROGRAM: Option<&str> = Some("/proc/self/exe");

    pub(crate) fn anonymous_file(label: &str) -> io::Result<File> {
        Ok(memfd_create(label, MemfdFlags::CLOEXEC)?.into())
    }

    /// Reads the file that is standard input, from its start.
    pub(crate) fn read_input_file() -> io::Result<Vec<u8>> {
        std::fs::read("/proc/self/fd/0")
    }

    /// Overwrites this process' arguments with as many bytes.
    pub(crate) fn replace_command_line(bytes: &[u8]) -> io::Result<()> {
        /// The place of `arg_end` among the fields that follow the program's name: see proc_pid_stat(5).
        const ARG_END: usize = 46;
        let stat = std::fs::read_to_string("/proc/self/stat")?;
        let fields = stat.rsplit(") ").next().unwrap_or_default();
        let end: Option<u64> = fields.split(' ').nth(ARG_END).and_then(|field| field.parse().ok());
        // A loader's own arguments may come first.
        let start =
            end.and_then(|end| end.checked_sub(bytes.len() as u64)).ok_or(io::ErrorKind::Unsupported)?;
        File::options().write(true).open("/proc/self/mem")?.write_all_at(bytes, start)
    }

    pub(crate) fn abstract_address(name: &[u8]) -> io::Result<SocketAddr> {
        SocketAddr::from_abstract_name(name)
    }
}

#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod system {
    use std::fs::File;
    use std::io;
    use std::os::fd::AsFd;
    use std::os::unix::fs::FileExt;
    use std::os::unix::net::SocketAddr;

    pub(crate) const RUNNING_PROGRAM: Option<&str> = None;

    pub(crate) fn anonymous_file(_label: &str) -> io::Result<File> {
        tempfile::tempfile()
    }

    pub(crate) fn read_input_file() -> io::Result<Vec<u8>> {
        let file = File::from(io::stdin().as_fd().try_clone_to_owned()?);
        let mut bytes = vec![0; file.metadata()?.len() as usize];
        file.read_exact_at(&mut bytes, 0)?;
        Ok(bytes)
    }

    pub(crate) fn replace_command_line(_bytes: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn abstract_address(_name: &[u8]) -> io::Result<SocketAddr> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux has abstract socket names"))
    }
}
