//! Reads the arguments and the environment of running programs from `/proc`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::Invocation;
use crate::input::Files;
use crate::syntax::shell::base_name;

/// The first user ID of people. Any of them could start a process called haproxy, to have root import a file of theirs.
const FIRST_PERSONAL_USER: u32 = 1000;

/// The processes of a program that belong to the system or to this user, by their ID, and those of containers last. nginx's
/// workers are left out.
pub(super) fn running(root: &Path, program: &str) -> Vec<Invocation> {
    let owner = |path: &Path| fs::metadata(path).map(|metadata| metadata.uid()).ok();
    let own_user = owner(Path::new("/proc/self"));
    let entries = fs::read_dir(root.join("proc")).into_iter().flatten().flatten();
    let mut processes: Vec<(u32, PathBuf)> =
        entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path()))).collect();
    processes.sort();
    let network = |process: &Path| fs::read_link(process.join("ns/net")).ok();
    let invocation = |(_, process): (u32, PathBuf)| {
        owner(&process).filter(|user| *user < FIRST_PERSONAL_USER || Some(*user) == own_user)?;
        let mut arguments = strings(&process.join("cmdline"));
        if let Some(title) = arguments.first()?.strip_prefix("nginx: master process ") {
            arguments = title.split(' ').map(str::to_owned).chain(arguments[1..].iter().cloned()).collect();
        }
        (base_name(&arguments.remove(0)) == program).then(|| {
            let variables = strings(&process.join("environ"));
            let pairs = variables.iter().filter_map(|variable| variable.split_once('='));
            let environment = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
            let is_contained =
                network(&process).is_some_and(|it| Some(it) != network(&root.join("proc/self")));
            Invocation { arguments, environment, process: Some(process), is_contained }
        })
    };
    let mut found: Vec<_> = processes.into_iter().filter_map(invocation).collect();
    found.sort_by_key(|invocation| invocation.is_contained);
    found
}

fn strings(path: &Path) -> Vec<String> {
    let bytes = fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(&bytes).split_terminator('\0').map(str::to_owned).collect()
}

/// The file that a process means by a path: the machine's own, unless the process sees another one in its container.
pub(super) fn locate(process: &Path, named: &str, files: &Files) -> PathBuf {
    let directory = fs::read_link(process.join("cwd")).unwrap_or_else(|_| "/".into());
    let absolute = directory.join(named);
    let outside = files.resolve(&absolute, Path::new(""));
    let inside = Files::new(&process.join("root")).resolve(&absolute, Path::new(""));
    let identity = |path: &Path| fs::metadata(path).map(|metadata| (metadata.dev(), metadata.ino())).ok();
    if identity(&inside).is_some_and(|inside| Some(inside) != identity(&outside)) { inside } else { outside }
}
