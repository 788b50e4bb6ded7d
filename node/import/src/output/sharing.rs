//! Lets the small files of the finished cluster file travel with it, so that nobody has to copy them to each node.

use std::collections::BTreeMap;
use std::path::Path;

use cygnet_config::shared_files::{self, Budget};

use crate::draft::{Draft, INSTALL_DIRECTORY};
use crate::input::Files;

/// Shares the files that the import writes, and those that are on this machine. The others stay local, because
/// `config apply` could not read them.
pub(crate) fn share_files(text: &str, draft: &mut Draft, files: &Files) -> String {
    let mut budget = Budget::default();
    let mut names = BTreeMap::new();
    let text = shared_files::share(text, |path| {
        let name = names.entry(path.to_owned()).or_insert_with(|| {
            let (name, size) = name_and_size(path, draft, files)?;
            budget.admit(size).then_some(name)
        });
        name.clone()
    });
    for path in names.values().flatten().filter(|name| name.starts_with('/')) {
        draft.step(format!(
            "{path} is shared with all nodes. Run `cygnet config apply` after each change of it."
        ));
    }
    text
}

fn name_and_size(path: &str, draft: &Draft, files: &Files) -> Option<(String, usize)> {
    let relative = Path::new(path).strip_prefix(INSTALL_DIRECTORY).ok();
    if let Some(written) = draft.files.iter().find(|file| relative == Some(Path::new(&file.path))) {
        return Some((written.path.clone(), written.content.len()));
    }
    // Below another root, the file is a copy from another machine.
    if draft.local_files.contains(path) || files.resolve(path, Path::new("")) != Path::new(path) {
        return None;
    }
    Some((path.to_owned(), files.read_uncounted(Path::new(path)).ok()?.len()))
}
