//! Reads how systemd would start a program that is not running.

use std::collections::BTreeMap;
use std::path::Path;

use super::Invocation;
use crate::input::Files;
use crate::syntax::shell;

/// The directories of units, in the order of their precedence.
const DIRECTORIES: [&str; 3] = ["/etc/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];

/// The command and environment of `PROGRAM.service` with its drop-ins. Both are empty without a unit.
pub(super) fn installed(root: &Path, program: &str) -> Invocation {
    let mut files = Files::new(root);
    let matching = |suffix: &str| -> Vec<_> {
        DIRECTORIES
            .iter()
            .flat_map(|it| {
                files.matching(&format!("{it}/{program}.service{suffix}"), root).unwrap_or_default()
            })
            .collect()
    };
    let drop_ins: BTreeMap<_, _> = matching(".d/*.conf")
        .into_iter()
        .rev()
        .map(|path| (path.file_name().map(ToOwned::to_owned), path))
        .collect();
    let paths: Vec<_> = matching("").into_iter().take(1).chain(drop_ins.into_values()).collect();

    let (mut environment, mut environment_files, mut command) = (BTreeMap::new(), Vec::new(), Vec::new());
    for unit in paths.iter().filter_map(|path| files.read(path).ok()) {
        for (key, value) in unit.text.replace("\\\n", " ").lines().filter_map(|line| line.split_once('=')) {
            match key.trim() {
                "Environment" => {
                    environment.extend(shell::words(value).iter().filter_map(|it| assignment(it)));
                }
                "EnvironmentFile" => environment_files.push(value.trim().trim_start_matches('-').to_owned()),
                "ExecStart" => command = shell::words(value),
                _ => {}
            }
        }
    }
    // The files override `Environment`, wherever they are named.
    for file in environment_files.iter().filter_map(|named| files.read(&files.resolve(named, root)).ok()) {
        let lines = file.text.lines().filter(|line| !line.trim_start().starts_with(['#', ';']));
        environment.extend(lines.filter_map(|line| assignment(&shell::words(line).join(" "))));
    }
    let arguments = command.iter().skip(1).flat_map(|word| expand(word, &environment)).collect();
    Invocation { arguments, environment, process: None, is_contained: false }
}

fn assignment(text: &str) -> Option<(String, String)> {
    text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))
}

/// `$NAME` as a whole word becomes any number of words, and `${NAME}` a part of one.
fn expand(word: &str, environment: &BTreeMap<String, String>) -> Vec<String> {
    match word.strip_prefix('$').filter(|name| !name.starts_with('{')) {
        Some(name) => environment.get(name).map(|value| shell::words(value)).unwrap_or_default(),
        None => vec![
            environment
                .iter()
                .fold(word.to_owned(), |word, (name, value)| word.replace(&format!("${{{name}}}"), value)),
        ],
    }
}
