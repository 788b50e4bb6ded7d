//! A regular file on a disk that hangs: no write to it returns, and no signal interrupts one.
//!
//! It is a FUSE mount (`linux/fuse.h`). Unlike a frozen file system, that needs no block device, and ends with the lab.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use anyhow::{Context, Result, ensure};

const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const WRITE: u32 = 16;
const INIT: u32 = 26;

const EIO: i32 = 5;
const ENOSYS: i32 = 38;

const REGULAR_FILE: u32 = 0o100_644;
const FOPEN_DIRECT_IO: u32 = 1;
/// The largest write, and a buffer that holds it with its headers, bytes.
const WRITE_MAX: u32 = 4096;
const REQUEST_MAX: usize = 16 * 1024;

/// The ID of a request.
type Unique = [u8; 8];

/// Dropping it fails all writes. Drop it before the writers, which cannot end until then.
#[derive(Debug)]
pub struct HangingFile(Arc<Server>);

#[derive(Debug)]
struct Server {
    device: File,
    /// The writes without a response; `None` once they fail.
    hanging: Mutex<Option<Vec<Unique>>>,
}

impl HangingFile {
    /// Covers an existing file.
    ///
    /// # Errors
    /// If the machine has no FUSE.
    pub fn mount(path: &Path) -> Result<Self> {
        let device = File::options().read(true).write(true).open("/dev/fuse").context("/dev/fuse")?;
        let options = format!("fd=0,rootmode={REGULAR_FILE:o},user_id=0,group_id=0");
        let mut mount = Command::new("mount");
        mount.args(["-i", "-t", "fuse", "-o", &options, "hanging"]).arg(path).stdin(device.try_clone()?);
        let server = Arc::new(Server { device, hanging: Mutex::new(Some(Vec::new())) });
        let output = mount.output()?;
        ensure!(output.status.success(), "{output:?}");
        let serving = Arc::clone(&server);
        thread::spawn(move || serving.serve());
        Ok(Self(server))
    }

    /// Whether a write hangs now.
    #[must_use]
    pub fn has_writer(&self) -> bool {
        self.0.hanging.lock().unwrap_or_else(PoisonError::into_inner).iter().flatten().next().is_some()
    }
}

impl Drop for HangingFile {
    fn drop(&mut self) {
        let hanging = self.0.hanging.lock().unwrap_or_else(PoisonError::into_inner).take();
        for unique in hanging.into_iter().flatten() {
            self.0.respond(unique, EIO, &[]);
        }
    }
}

impl Server {
    fn serve(&self) -> io::Result<()> {
        let mut request = vec![0; REQUEST_MAX];
        while (&self.device).read(&mut request)? > 0 {
            let opcode = u32::from_ne_bytes(request[4..8].try_into().map_err(io::Error::other)?);
            let unique = request[8..16].try_into().map_err(io::Error::other)?;
            match opcode {
                // Version 7.22, without options.
                INIT => self.respond(unique, 0, &[7, 22, 0, 0, 0, WRITE_MAX]),
                GETATTR => {
                    // `fuse_attr_out`, with only its mode and its number of links.
                    let mut attributes = [0; 26];
                    attributes[19] = REGULAR_FILE;
                    attributes[20] = 1;
                    self.respond(unique, 0, &attributes);
                }
                OPEN => self.respond(unique, 0, &[0, 0, FOPEN_DIRECT_IO, 0]),
                WRITE => match &mut *self.hanging.lock().unwrap_or_else(PoisonError::into_inner) {
                    Some(hanging) => hanging.push(unique),
                    None => self.respond(unique, EIO, &[]),
                },
                _ => self.respond(unique, ENOSYS, &[]),
            }
        }
        Ok(())
    }

    fn respond(&self, unique: Unique, errno: i32, words: &[u32]) {
        let body: Vec<u8> = words.iter().flat_map(|word| word.to_ne_bytes()).collect();
        let length = u32::try_from(16 + body.len()).unwrap_or(u32::MAX);
        let response = [&length.to_ne_bytes()[..], &(-errno).to_ne_bytes(), &unique, &body].concat();
        // The kernel refuses the response to a request that needs none.
        let _ = (&self.device).write_all(&response);
    }
}
