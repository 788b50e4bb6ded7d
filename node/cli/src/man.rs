//! `cygnet man`: the manual pages, from the same text as `--help`.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Args;

use super::exit::{CommandResult, Exit};
use super::{Session, help};
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};

/// The pages to which a section about files is added.
const PAGES_WITH_FILES: [&str; 3] = ["cygnet.1", "cygnet-config.1", "cygnet-run.1"];
/// The section about files.
const FILES_SECTION: &str = "\
.SH FILES
.TP
\\fI/etc/cygnet/node.toml\\fR
What is this node's own; read when it starts
.TP
\\fIcluster.toml\\fR
What the nodes share; read by \\fBcygnet config apply\\fR alone
.SH SEE ALSO
\\fBcygnet\\-config\\fR(5) has every key of both files
";

/// `cygnet man`.
#[derive(Debug, Args)]
pub(super) struct ManArgs {
    /// An existing directory
    directory: PathBuf,
}

pub(super) fn run(args: &ManArgs, session: &mut Session<'_>) -> CommandResult {
    write_pages(&args.directory).map_err(|error| {
        let what = format!("cannot write the manual pages to {}: {error}", args.directory.display());
        ApiError::new(ErrorCode::Error, what, "the directory must exist")
    })?;
    if !session.screen.is_json() {
        session.screen.line(&format!("manual pages written to {}", args.directory.display()))?;
    }
    Ok(Exit::Ok)
}

fn write_pages(directory: &Path) -> io::Result<()> {
    clap_mangen::generate_to(help::definition(), directory)?;
    for page in PAGES_WITH_FILES {
        File::options().append(true).open(directory.join(page))?.write_all(FILES_SECTION.as_bytes())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pages_refer_to_the_configuration_page() {
        let directory = tempfile::tempdir().unwrap();
        write_pages(directory.path()).unwrap();
        for page in PAGES_WITH_FILES {
            let text = std::fs::read_to_string(directory.path().join(page)).unwrap();
            assert!(text.starts_with(".ie") && text.ends_with("has every key of both files\n"), "{text}");
        }
    }
}
