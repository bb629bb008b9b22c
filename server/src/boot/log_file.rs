//! The file that log lines go to, which may be moved away at any time.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// See the module. Whoever rotates the file need not tell anybody: each line goes where the name leads then.
#[derive(Debug)]
pub struct LogFile {
    path: PathBuf,
    file: File,
}

impl LogFile {
    /// Opens the file to append to it; makes it where it is missing.
    ///
    /// # Errors
    /// As the system's.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        Ok(Self { path: path.to_owned(), file })
    }

    /// Opens the file anew where its name leads elsewhere by now. What cannot be opened, for want of descriptors for example,
    /// is no reason to lose a line: the old file takes it.
    fn follow_name(&mut self) {
        if !self.is_in_place().unwrap_or(false)
            && let Ok(anew) = Self::open(&self.path)
        {
            *self = anew;
        }
    }

    fn is_in_place(&self) -> io::Result<bool> {
        let named = std::fs::metadata(&self.path)?;
        let open = self.file.metadata()?;
        Ok((named.dev(), named.ino()) == (open.dev(), open.ino()))
    }
}

impl Write for LogFile {
    /// One call is one line.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.follow_name();
        self.file.write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_go_where_the_name_leads_or_where_they_went_before() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("logs");
        std::fs::create_dir(&folder).unwrap();
        let path = folder.join("a");
        let moved = folder.join("b");
        let mut log = LogFile::open(&path).unwrap();
        log.write_all(b"1").unwrap();
        std::fs::rename(&path, &moved).unwrap();
        log.write_all(b"2").unwrap();
        log.write_all(b"3").unwrap();
        let read = |path: &Path| std::fs::read_to_string(path).unwrap();
        assert_eq!((read(&moved).as_str(), read(&path).as_str()), ("1", "23"));
        // Nothing can be made there any more.
        let away = dir.path().join("away");
        std::fs::rename(&folder, &away).unwrap();
        log.write_all(b"4").unwrap();
        assert_eq!(read(&away.join("a")), "234");
    }
}
