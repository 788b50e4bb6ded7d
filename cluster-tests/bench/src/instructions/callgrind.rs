//! Controls valgrind's tool callgrind, which counts the instructions of each thread.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::process::find;

/// The callgrind of one process.
pub(super) struct Callgrind {
    /// The folder that gets a profile for each thread.
    profiles: PathBuf,
    /// The option that names the pipes between valgrind and vgdb.
    pipes_option: String,
}

/// The work of one thread.
pub(super) struct Profile {
    pub(super) instructions: u64,
    pub(super) text: String,
}

impl Callgrind {
    pub(super) fn new(folder: &Path) -> Result<Self> {
        let profiles = folder.join("profiles");
        fs::create_dir(&profiles).context("cannot make the folder for profiles")?;
        Ok(Self { profiles, pipes_option: format!("--vgdb-prefix={}/vgdb", folder.display()) })
    }

    /// The words before the program's own. It starts without instrumentation, which is much faster.
    pub(super) fn launcher(&self) -> Result<Vec<String>> {
        Ok(vec![
            find("valgrind")?.display().to_string(),
            "--tool=callgrind".to_owned(),
            "--instr-atstart=no".to_owned(),
            "--separate-threads=yes".to_owned(),
            format!("--callgrind-out-file={}/thread", self.profiles.display()),
            self.pipes_option.clone(),
        ])
    }

    pub(super) fn instrument(&self) -> Result<()> {
        self.send(&["instrumentation", "on"])
    }

    /// Returns the profile of the thread that has executed the most instructions during `load`.
    pub(super) fn busiest_thread(&self, load: impl FnOnce() -> Result<()>) -> Result<Profile> {
        self.send(&["zero"])?;
        load()?;
        self.send(&["dump"])?;
        let mut profiles = Vec::new();
        for entry in fs::read_dir(&self.profiles)? {
            let text = fs::read_to_string(entry?.path()).context("cannot read a profile")?;
            if let Some(total) = text.lines().find_map(|line| line.strip_prefix("totals: ")) {
                profiles.push(Profile { instructions: total.parse()?, text });
            }
        }
        let busiest = profiles.into_iter().max_by_key(|profile| profile.instructions);
        busiest.filter(|profile| profile.instructions > 0).context("callgrind has counted nothing")
    }

    fn send(&self, command: &[&str]) -> Result<()> {
        let output = Command::new(find("vgdb")?).arg(&self.pipes_option).args(command).output()?;
        ensure!(output.status.success(), "vgdb {command:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }
}
