//! Reads the files of the keys that sign advertisements.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use cygnet_config::KEY_FILE_BYTES_MAX;

/// The permission bits that let other users read or write a file.
const OTHERS_MODE_BITS: u32 = 0o006;

/// Reads a key file.
///
/// # Errors
/// The reason, without the path: the file cannot be read, is no regular file, can be read by other users, or is too
/// long.
pub fn read(path: &Path) -> Result<String, String> {
    let text = String::from_utf8(read_up_to(path, KEY_FILE_BYTES_MAX)?);
    text.map_err(|_| "it is not text (bytes are written as `hex:` and their digits)".to_owned())
}

/// Reads a file with a secret of at most `most` bytes. The errors are those of [`read`].
pub(crate) fn read_up_to(path: &Path, most: usize) -> Result<Vec<u8>, String> {
    // Opening a pipe would wait for its other end.
    let found = std::fs::metadata(path).map_err(|error| error.to_string())?;
    if !found.is_file() {
        return Err("it is not a regular file".to_owned());
    }
    if found.mode() & OTHERS_MODE_BITS != 0 {
        return Err("everybody may read or write it (`chmod o= FILE` helps)".to_owned());
    }
    let mut text = Vec::new();
    let read = File::open(path).and_then(|file| file.take(most as u64 + 1).read_to_end(&mut text));
    match read {
        Ok(length) if length > most => Err(format!("it has more than {most} bytes")),
        Ok(_) => Ok(text),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, set_permissions, write};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn file(bytes: &[u8], mode: u32) -> (tempfile::TempDir, std::path::PathBuf) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        write(&path, bytes).unwrap();
        set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        (directory, path)
    }

    #[test]
    fn a_key_is_read_from_a_file_that_is_not_world_readable() {
        let (_directory, path) = file(b"hex:00\n", 0o640);
        assert_eq!(read(&path), Ok("hex:00\n".to_owned()));
        for mode in [0o644, 0o602] {
            let (_directory, path) = file(b"hex:00\n", mode);
            assert!(read(&path).unwrap_err().contains("chmod"), "{mode:o}");
        }
    }

    #[test]
    fn an_invalid_key_file_is_refused_with_the_reason() {
        let (directory, path) = file(&[0xff; 40], 0o600);
        assert!(read(&path).unwrap_err().contains("hex:"));
        assert!(read(directory.path()).unwrap_err().contains("regular file"));
        assert!(read(&directory.path().join("none")).unwrap_err().contains("No such file"));
        let longest = format!("hex:{}\r\n", "0".repeat(128));
        let (_directory, path) = file(longest.as_bytes(), 0o600);
        assert_eq!(read(&path), Ok(longest.clone()));
        let (_directory, path) = file(format!("{longest}\n").as_bytes(), 0o600);
        assert!(read(&path).unwrap_err().contains("more than 134 bytes"));
    }
}
