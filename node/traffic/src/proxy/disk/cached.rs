//! Opens and reads files on a worker's own thread, as far as the kernel can do that from its caches.
//!
//! `RESOLVE_CACHED` and `RWF_NOWAIT` cover the walk along a path and the read. They do not cover the open, `fstat` and close,
//! for which NFS or FUSE asks its server. So a disk thread first [learns](learn) that a root lies on a local file system, and
//! the worker then opens nothing on another mount. Whatever needs more is a miss, and a disk thread repeats the lookup.

use std::cell::{Cell, OnceCell};
use std::fs::{self, File, Metadata};
use std::io::{self, IoSliceMut};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Component, Path, PathBuf};
use std::sync::LazyLock;

use cygnet_netlink::process::account::own_user;
use rustix::fs::{
    AtFlags, CWD, Mode, OFlags, ResolveFlags, StatVfsMountFlags, StatxFlags, fstatfs, fstatvfs, makedev,
    openat2, statx,
};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

use super::directory::{DirectoryId, FLAGS, OpenDirectory, StateDir};
use crate::http::files::{Medium, Mount};

/// `STATX_MNT_ID_UNIQUE`. Before Linux 6.8, a new mount can get the ID of an old one, and its first miss corrects that.
const UNIQUE_MOUNT_ID: StatxFlags = StatxFlags::from_bits_retain(0x4000);
/// The magic numbers of ext4, XFS, Btrfs and F2FS, which support `RWF_NOWAIT`.
const DISKS: [u32; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010];
const TMPFS: u32 = 0x0102_1994;
/// With `relatime`, a read updates an access time of this age, in seconds.
const ATIME_AGE_MAX: i64 = 24 * 3600;

const WITHIN_MOUNT: ResolveFlags = ResolveFlags::NO_SYMLINKS.union(ResolveFlags::NO_XDEV);

static USER: LazyLock<u32> = LazyLock::new(own_user);

/// Finds out how a worker can reach `root`, which was opened as `opened`. Blocks on the disk.
pub(crate) fn learn(
    root: &Path,
    opened: &OpenDirectory,
    known: Option<Mount>,
    state_dir: &StateDir,
) -> Result<Mount, Errno> {
    let (id, directory) = identify(&opened.fd)?;
    // To learn its type again would cost a request to its server.
    if let Some(remote) = known.filter(|known| known.id == id && known.medium == Medium::Other) {
        return Ok(remote);
    }
    let medium = match fstatfs(&opened.fd)?.f_type as u32 {
        TMPFS => Medium::Memory,
        magic if DISKS.contains(&magic) => {
            let flags = fstatvfs(&opened.fd)?.f_flag;
            let is_quiet = flags.intersects(StatVfsMountFlags::RDONLY | StatVfsMountFlags::NOATIME);
            if is_quiet { Medium::Disk } else { Medium::DiskWithAtime }
        }
        _ => Medium::Other,
    };
    let is_direct = root.is_absolute()
        && !root.components().any(|name| name == Component::ParentDir)
        && !state_dir.lies_in(directory)
        && openat2(CWD, root, FLAGS, Mode::empty(), WITHIN_MOUNT).is_ok();
    Ok(Mount { id, medium, is_direct })
}

/// The IDs of a directory's mount and of the directory itself. No file system has to ask its server for them.
fn identify(directory: &OwnedFd) -> Result<(u64, DirectoryId), Errno> {
    let wanted = StatxFlags::INO | StatxFlags::MNT_ID | UNIQUE_MOUNT_ID;
    let status = statx(directory, "", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, wanted)?;
    let device = makedev(status.stx_dev_major, status.stx_dev_minor);
    Ok((status.stx_mnt_id, DirectoryId::new(device, status.stx_ino)))
}

/// Reads from memory. `None` if that would block, or if the kernel cannot tell, as for NFS and FUSE.
pub(super) fn read(file: &File, medium: Medium, buffer: &mut [u8], offset: u64) -> Option<usize> {
    match medium {
        Medium::Memory => file.read_at(buffer, offset).ok(),
        _ => preadv2(file, &mut [IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT).ok(),
    }
}

/// A root for one lookup. After a miss the results mean nothing, so its owner asks [`CachedRoot::has_missed`] at the end.
pub(crate) struct CachedRoot<'a> {
    path: &'a Path,
    /// `None` for a [direct](Mount::is_direct) root, which saves three calls.
    opened: Option<OwnedFd>,
    pub(crate) medium: Medium,
    /// Seconds since 1970.
    now: i64,
    has_missed: Cell<bool>,
    /// The first path that does not exist. The next ones are often below it.
    missing: OnceCell<PathBuf>,
}

impl<'a> CachedRoot<'a> {
    /// `None` unless the root is still on its local `mount`. A link to it is followed for each request.
    pub(crate) fn enter(path: &'a Path, mount: Mount, state_dir: &StateDir, now: u32) -> Option<Self> {
        if mount.medium == Medium::Other {
            return None;
        }
        let mut opened = None;
        if !mount.is_direct {
            let directory =
                opened.insert(openat2(CWD, path, FLAGS, Mode::empty(), ResolveFlags::CACHED).ok()?);
            identify(directory).ok().filter(|(id, it)| *id == mount.id && !state_dir.lies_in(*it))?;
        }
        Some(Self {
            path,
            opened,
            medium: mount.medium,
            now: now.into(),
            has_missed: Cell::new(false),
            missing: OnceCell::new(),
        })
    }

    pub(crate) fn has_missed(&self) -> bool {
        self.has_missed.get()
    }

    pub(crate) fn miss(&self) -> io::Error {
        self.has_missed.set(true);
        io::ErrorKind::WouldBlock.into()
    }

    /// `None` if nothing has this name. A link is a miss.
    pub(crate) fn open(&self, below: &Path, flags: OFlags) -> io::Result<Option<(File, Metadata)>> {
        if below.as_os_str().is_empty()
            || !below.components().all(|name| matches!(name, Component::Normal(_)))
        {
            return Err(self.miss());
        }
        if self.missing.get().is_some_and(|missing| below.starts_with(missing)) {
            return Ok(None);
        }
        let flags = flags - OFlags::NOFOLLOW;
        // tmpfs never waits, and does not cache that a name is missing.
        let how =
            if self.medium == Medium::Memory { WITHIN_MOUNT } else { WITHIN_MOUNT | ResolveFlags::CACHED };
        let opened = match &self.opened {
            Some(root) => openat2(root, below, flags, Mode::empty(), how),
            None => {
                let path = [self.path.as_os_str().as_bytes(), b"/", below.as_os_str().as_bytes()].concat();
                openat2(CWD, path.as_slice(), flags, Mode::empty(), how)
            }
        };
        let file = match opened {
            Ok(file) => File::from(file),
            Err(Errno::NOENT) => {
                self.missing.get_or_init(|| below.to_owned());
                return Ok(None);
            }
            Err(Errno::NOTDIR) => return Ok(None),
            Err(_) => return Err(self.miss()),
        };
        let metadata = file.metadata().map_err(|_| self.miss())?;
        // A bind mount can give the state directory a second path, which only a disk thread recognises.
        let may_be_key = metadata.uid() == *USER && metadata.mode() & Mode::ROTH.bits() == 0;
        let is_read = metadata.is_file() && !flags.contains(OFlags::PATH);
        if is_read && (may_be_key || self.would_write_atime(&metadata)) {
            return Err(self.miss());
        }
        Ok(Some((file, metadata)))
    }

    /// That write waits for the journal, even with `RWF_NOWAIT`.
    fn would_write_atime(&self, file: &Metadata) -> bool {
        let accessed = (file.atime(), file.atime_nsec());
        self.medium == Medium::DiskWithAtime
            && (accessed <= (file.mtime(), file.mtime_nsec())
                || accessed <= (file.ctime(), file.ctime_nsec())
                || self.now - file.atime() >= ATIME_AGE_MAX)
    }

    /// Whether the root itself exists. A missing file of a direct root does not show that.
    pub(crate) fn exists(&self) -> bool {
        let how = WITHIN_MOUNT | ResolveFlags::CACHED;
        self.opened.is_some() || openat2(CWD, self.path, FLAGS, Mode::empty(), how).is_ok()
    }

    pub(crate) fn read_exact(&self, file: &File, buffer: &mut [u8]) -> io::Result<()> {
        if read(file, self.medium, buffer, 0) == Some(buffer.len()) { Ok(()) } else { Err(self.miss()) }
    }

    /// The root's path without links.
    pub(crate) fn real_path(&self) -> io::Result<PathBuf> {
        self.opened.as_ref().map_or_else(|| Ok(self.path.components().collect()), |root| self.path_of(root))
    }

    /// The same for another directory.
    pub(crate) fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        match openat2(CWD, path, FLAGS, Mode::empty(), ResolveFlags::CACHED) {
            Ok(directory) => self.path_of(&directory),
            Err(error @ Errno::NOENT) => Err(error.into()),
            Err(_) => Err(self.miss()),
        }
    }

    fn path_of(&self, directory: &OwnedFd) -> io::Result<PathBuf> {
        fs::read_link(format!("/proc/self/fd/{}", directory.as_raw_fd())).map_err(|_| self.miss())
    }
}
