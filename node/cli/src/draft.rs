//! A file that is written beside its destination, and put in place later.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use crate::config::file_error;
use cygnet_daemon::base::api::types::ApiError;

/// The mode of a new file, which the node's user must be able to read whatever the umask is.
const MODE: u32 = 0o644;

/// Dropping it leaves the destination as it was.
pub(super) struct Draft {
    hidden: PathBuf,
    destination: PathBuf,
}

impl Draft {
    /// An existing file keeps its owner and mode, and a link stays a link.
    pub(super) fn write(file: &Path, text: &str) -> Result<Self, ApiError> {
        let destination = file.canonicalize().unwrap_or_else(|_| file.to_owned());
        let name = destination.file_name().unwrap_or_default().display();
        let draft = Self { hidden: destination.with_file_name(format!(".{name}.new")), destination };
        draft.fill(text).map_err(|error| file_error("write", file, &error))?;
        Ok(draft)
    }

    fn fill(&self, text: &str) -> io::Result<()> {
        self.hidden.parent().map_or(Ok(()), fs::create_dir_all)?;
        // An interrupted command may have left one.
        let _ = fs::remove_file(&self.hidden);
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&self.hidden)?;
        let mode = match fs::metadata(&self.destination) {
            Ok(former) => {
                fchown(&file, Some(former.uid()), None)?;
                // A user cannot give a file to a foreign group, whose rights must not pass to another.
                let keeps_group = fchown(&file, None, Some(former.gid())).is_ok();
                if keeps_group { former.mode() } else { former.mode() & !0o070 }
            }
            Err(_) => MODE,
        };
        file.set_permissions(Permissions::from_mode(mode))?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    }

    pub(super) fn commit(self) -> Result<(), ApiError> {
        let renamed = fs::rename(&self.hidden, &self.destination);
        let synced = renamed.and_then(|()| File::open(self.destination.with_file_name("."))?.sync_all());
        synced.map_err(|error| file_error("write", &self.destination, &error))
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // After a commit, there is nothing to remove.
        let _ = fs::remove_file(&self.hidden);
    }
}
