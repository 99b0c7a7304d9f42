//! A log file that is reopened after it was renamed or deleted. Redis does not need a signal for
//! that, so logrotate configurations for it send none.

use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

pub(super) struct LogFile {
    path: PathBuf,
    file: File,
    opened: Metadata,
}

impl LogFile {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(path)?;
        Ok(LogFile { path: path.to_owned(), opened: file.metadata()?, file })
    }
}

impl Write for LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let is_open = |it: Metadata| (it.dev(), it.ino()) == (self.opened.dev(), self.opened.ino());
        // If the path cannot be opened, the old file stays in use.
        if !fs::metadata(&self.path).is_ok_and(is_open)
            && let Ok(reopened) = LogFile::open(&self.path)
        {
            *self = reopened;
        }
        self.file.write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
