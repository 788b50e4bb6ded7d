//! Checks which files may be started in place of this program. A user of the API may request an upgrade, but
//! must not run a program of their own with this node's rights. So only root, or the user of the node, may be
//! able to write the named file.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use cygnet_netlink::process::account::own_user;

/// Writable by the group or by other users.
const WRITABLE_BY_OTHERS: u32 = 0o022;

/// The real path of the file, if it may be started.
///
/// # Errors
/// The file does not exist, or other users can write to it or to a directory above it.
pub(super) fn trusted(named: &Path) -> Result<PathBuf, String> {
    let cannot = |error: io::Error| format!("{} cannot be started: {error}", named.display());
    let file = named.canonicalize().map_err(cannot)?;
    // In a user namespace, the host's root may have another user ID.
    let root = fs::metadata("/").map_err(cannot)?.uid();
    for part in file.ancestors() {
        let found = fs::metadata(part).map_err(cannot)?;
        if let Some(why) = why_untrusted(found.uid(), found.mode(), [0, root, own_user()]) {
            return Err(format!("{} is not started: {} {why}", named.display(), part.display()));
        }
    }
    Ok(file)
}

fn why_untrusted(owner: u32, mode: u32, trusted: [u32; 3]) -> Option<&'static str> {
    match () {
        () if !trusted.contains(&owner) => Some("belongs neither to root nor to the user of this node"),
        () if mode & WRITABLE_BY_OTHERS != 0 => Some("can be written by others"),
        () => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_that_is_writable_by_root_or_the_nodes_user_alone_is_trusted() {
        let trusted = [0, 0, 990];
        assert_eq!(why_untrusted(0, 0o100_755, trusted), None);
        assert_eq!(why_untrusted(990, 0o100_700, trusted), None);
        assert!(why_untrusted(1000, 0o100_755, trusted).is_some_and(|why| why.contains("belongs neither")));
        for mode in [0o100_775, 0o100_757, 0o041_777] {
            assert!(
                why_untrusted(0, mode, trusted).is_some_and(|why| why.contains("written by others")),
                "{mode:o}"
            );
        }
    }

    #[test]
    fn a_missing_file_or_one_in_a_world_writable_directory_is_refused() {
        assert!(trusted(Path::new("/no/such/file")).unwrap_err().contains("/no/such/file cannot be started"));
        let folder = tempfile::tempdir_in("/tmp").unwrap();
        let file = folder.path().join("cygnet");
        fs::write(&file, "").unwrap();
        let refused = trusted(&file).unwrap_err();
        assert!(refused.contains("is not started: /tmp"), "{refused}");
    }
}
