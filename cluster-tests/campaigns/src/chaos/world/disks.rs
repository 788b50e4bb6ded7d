//! The state directories of the nodes. Each is a file system of its own, which outlasts a reboot.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;

use anyhow::{Result, bail};
use cygnet_lab::command;
use cygnet_lab::peers::cygnet::state_dir;

use crate::chaos::topology::Name;

const FILLER: &str = "filler";

pub(super) fn create(node: Name) -> Result<()> {
    fs::create_dir_all(state_dir(node))?;
    mount(node, "size=64m,mode=700")
}

/// The program must not run, because it has files open for writing.
pub(in crate::chaos) fn make_read_only(node: Name) -> Result<()> {
    mount(node, "remount,ro")
}

pub(in crate::chaos) fn make_writable(node: Name) -> Result<()> {
    mount(node, "remount,rw")
}

fn mount(node: Name, options: &str) -> Result<()> {
    command::run("mount", &["-t", "tmpfs", "-o", options, node, &state_dir(node).display().to_string()])
        .map(drop)
}

/// Takes all free space, and returns the bytes that the node's own files have.
pub(in crate::chaos) fn fill(node: Name) -> Result<u64> {
    let mut filler = File::create(state_dir(node).join(FILLER))?;
    match io::copy(&mut io::repeat(0), &mut filler) {
        Err(error) if error.kind() == ErrorKind::StorageFull => {}
        other => bail!("the disk of {node} did not fill: {other:?}"),
    }
    let files = fs::read_dir(state_dir(node))?.flatten().filter(|file| file.file_name() != FILLER);
    Ok(files.filter_map(|file| file.metadata().ok()).map(|file| 512 * file.blocks()).sum())
}

pub(in crate::chaos) fn make_room(node: Name) -> Result<()> {
    Ok(fs::remove_file(state_dir(node).join(FILLER))?)
}
