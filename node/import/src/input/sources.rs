//! The files of one pair, sorted by the program that reads them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use cygnet_config::MEMBERS_MAX;

pub use cygnet_config::Program;

use super::files::{read_limited, unreadable};
use super::{Error, File, Files, Position};

/// Recognizes a file by its first characteristic keyword, or else by its name.
fn program_of(file: &File) -> Option<Program> {
    let named = [Program::Haproxy, Program::Nginx, Program::Keepalived];
    let by_name = |part: &str| named.into_iter().find(|program| part.contains(program.name()));
    // A statement of nginx need not begin a line.
    let within_line =
        || file.text.split([';', '}']).filter_map(Program::of_line).find(|it| *it == Program::Nginx);
    let by_path = || file.name.rsplit('/').take(2).find_map(by_name);
    file.text.lines().find_map(Program::of_line).or_else(by_path).or_else(within_line)
}

/// The file of a running machine that stands for a template.
fn rendered_file(program: Program) -> &'static str {
    match program {
        Program::Haproxy => "/etc/haproxy/haproxy.cfg",
        Program::Nginx => "the output of `nginx -T`",
        Program::Keepalived => "/etc/keepalived/keepalived.conf",
        Program::Ucarp => "/etc/network/interfaces",
    }
}

/// The machine on which the import runs.
#[derive(Clone, Debug)]
pub struct Host {
    /// The host name without its domain.
    pub name: String,
    /// The addresses, each with its interface.
    pub addresses: Vec<(String, IpAddr)>,
}

/// The input of an import.
#[derive(Clone, Debug)]
pub struct Sources {
    /// The directory that stands for `/` in the paths that the files name.
    pub root: PathBuf,
    /// HAProxy's files, in the order of its `-f` options.
    pub haproxy: Vec<File>,
    /// HAProxy's environment.
    pub environment: BTreeMap<String, String>,
    /// HAProxy's version as major and minor number, if it is known.
    pub haproxy_version: Option<(u32, u32)>,
    /// The output of `nginx -T`, or `nginx.conf`.
    pub nginx: Vec<File>,
    /// The `keepalived.conf` of each node.
    pub keepalived: Vec<File>,
    /// For each node, a file with ucarp's command lines or Debian's `ucarp-` options.
    pub ucarp: Vec<File>,
    /// The name and own address of each node, in the order of their files, if the user has given them.
    pub members: Vec<(String, IpAddr)>,
    /// This machine, if it is the first node.
    pub host: Option<Host>,
    /// Whether the services and sites of each source file get a file of their own.
    pub splits_result: bool,
}

impl Sources {
    /// Starts without files.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self {
            root: root.into(),
            haproxy: Vec::new(),
            environment: BTreeMap::new(),
            haproxy_version: None,
            nginx: Vec::new(),
            keepalived: Vec::new(),
            ucarp: Vec::new(),
            members: Vec::new(),
            host: None,
            splits_result: false,
        }
    }

    /// All files, without those that they include.
    pub fn files(&self) -> impl Iterator<Item = &File> {
        [&self.haproxy, &self.nginx, &self.keepalived, &self.ucarp].into_iter().flatten()
    }

    /// Refuses members that cannot be the nodes of one cluster.
    pub(crate) fn check_members(&self, virtual_addresses: &[IpAddr]) -> Result<(), Error> {
        for (index, (name, address)) in self.members.iter().enumerate() {
            let what = if virtual_addresses.contains(address) {
                format!("{address} is a virtual address")
            } else if address.is_unspecified() || address.is_multicast() {
                format!("{address} is not the address of a machine")
            } else if self.members[..index].iter().any(|other| other.0 == *name || other.1 == *address) {
                "an earlier member has this name or address".to_owned()
            } else if index == MEMBERS_MAX {
                format!("a cluster has at most {MEMBERS_MAX} members")
            } else {
                continue;
            };
            let remedy = "name each node once, with an address of its own";
            return Err(Error::new(format!("--member {name}={address}: {what}"), remedy));
        }
        Ok(())
    }

    /// Adds a file, a pipe, `-` for the standard input, or a directory, of which HAProxy reads `*.cfg`. Without `program`, the
    /// content decides.
    ///
    /// # Errors
    /// The file cannot be read or recognized, or is a template.
    pub fn add_path(&mut self, path: &Path, program: Option<Program>) -> Result<(), Error> {
        let mut files = Files::new(&self.root);
        let is_stdin = path == Path::new("-");
        let at = Position { file: if is_stdin { "stdin".into() } else { files.name(path).into() }, line: 0 };
        if path.is_dir() {
            let found = files.matching("*.cfg", path)?;
            if found.is_empty() && program.is_none() {
                return Err(Error::at(&at, "this directory has no *.cfg of HAProxy", "name the files"));
            }
            return found.iter().try_for_each(|path| self.add(files.read(path)?, Some(Program::Haproxy)));
        }
        let bytes = if is_stdin {
            read_limited(&at, io::stdin().lock())?
        } else if path.is_symlink() && !path.exists() {
            files.read_bytes(path)?
        } else {
            read_limited(&at, fs::File::open(path).map_err(|error| unreadable(&at, &error))?)?
        };
        self.add(File { path: path.to_owned(), ..File::decode(&at.file, &bytes)? }, program)
    }

    /// Adds a file that has been read. Without `program`, the content decides.
    ///
    /// # Errors
    /// The file cannot be recognized, or is a template.
    pub fn add(&mut self, file: File, program: Option<Program>) -> Result<(), Error> {
        let Some(program) = program.or_else(|| program_of(&file)) else {
            file.refuse_template("the one below /etc on a running machine")?;
            let what = if file.text.trim().is_empty() {
                "the file is empty"
            } else {
                "this is no configuration of HAProxy, nginx, keepalived or ucarp"
            };
            return Err(Error::at(&file.at(0), what, "check the path"));
        };
        file.refuse_template(rendered_file(program))?;
        match program {
            Program::Haproxy => self.haproxy.push(file),
            Program::Nginx => self.nginx.push(file),
            Program::Keepalived => self.keepalived.push(file),
            Program::Ucarp => self.ucarp.push(file),
        }
        Ok(())
    }
}
