//! Finds the files of HAProxy, nginx, keepalived and ucarp on a machine, without running any of them.

mod processes;
mod units;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::{Error, File, Files, Program, Sources};

/// Debian's file with the options of ucarp.
const INTERFACES: &str = "/etc/network/interfaces";

/// How a program is started.
#[derive(Debug, Default)]
struct Invocation {
    /// The arguments after the program's name.
    arguments: Vec<String>,
    environment: BTreeMap<String, String>,
    /// The program's directory in `/proc`, if it runs.
    process: Option<PathBuf>,
    /// Whether the process is in another network namespace.
    is_contained: bool,
}

impl Invocation {
    /// The values of an option, up to `--`.
    fn values(&self, short: &str, long: &str) -> Vec<&str> {
        let mut values = Vec::new();
        let mut arguments = self.arguments.iter().map(String::as_str);
        while let Some(argument) = arguments.next() {
            match argument.split_once('=') {
                _ if argument == short || argument == long => values.extend(arguments.next()),
                Some((name, value)) if name == long => values.push(value),
                _ if argument == "--" => break,
                _ => {}
            }
        }
        values
    }

    /// The configuration files that the arguments name.
    fn files(&self, program: Program) -> Vec<&str> {
        match program {
            Program::Haproxy => {
                let trailing = self.arguments.iter().skip_while(|argument| *argument != "--").skip(1);
                self.values("-f", "-f").into_iter().chain(trailing.map(String::as_str)).collect()
            }
            Program::Nginx => self.values("-c", "-c"),
            Program::Keepalived => self.values("-f", "--use-file"),
            Program::Ucarp => Vec::new(),
        }
    }
}

/// Adds the files of the machine at `sources.root`, and returns warnings about the choice.
///
/// Running programs go first. Installed ones count only if no proxy runs, or no election, because packages leave sample files.
///
/// # Errors
/// A file that a program uses cannot be read, or there are no files at all.
pub fn discover(sources: &mut Sources) -> Result<Vec<String>, Error> {
    let mut warnings = Vec::new();
    for alternatives in [[Program::Haproxy, Program::Nginx], [Program::Keepalived, Program::Ucarp]] {
        let running = alternatives.map(|program| processes::running(&sources.root, program.name()));
        let is_any_running = running.iter().any(|all| !all.is_empty());
        for (program, all) in alternatives.into_iter().zip(running) {
            match (program, all.first()) {
                (_, None) if is_any_running => {}
                (Program::Ucarp, _) => add_ucarp(&all, sources)?,
                (_, None) => {
                    let (name, before) = (program.name(), sources.files().count());
                    add(program, &units::installed(&sources.root, name), sources)?;
                    if sources.files().count() > before {
                        warnings.push(format!(
                            "Check that the pair uses {name}, which is installed but does not run."
                        ));
                    }
                }
                (_, Some(first)) => {
                    add(program, first, sources)?;
                    if first.is_contained {
                        let name = program.name();
                        warnings.push(format!(
                            "Check that the pair uses this {name}, which runs in another network namespace, with other addresses."
                        ));
                    }
                    if let Some(other) = all.iter().find(|it| it.files(program) != first.files(program)) {
                        let (name, files) = (program.name(), other.files(program).join(" "));
                        warnings.push(format!(
                            "Another {name} runs with other files ({files}); name them to import them too."
                        ));
                    }
                }
            }
        }
    }
    if sources.files().next().is_none() {
        let what = "found no files of HAProxy, nginx, keepalived or ucarp";
        return Err(Error::new(what, "name the files, or run the command on a machine of the old pair"));
    }
    Ok(warnings)
}

fn add(program: Program, invocation: &Invocation, sources: &mut Sources) -> Result<(), Error> {
    let files = Files::new(&sources.root);
    let locate = |named: &str| match &invocation.process {
        Some(process) => processes::locate(process, named, &files),
        None => files.resolve(named, &sources.root),
    };
    let mut paths: Vec<_> = invocation.files(program).into_iter().map(locate).collect();
    // A file in a directory that the user may not enter must not pass for a missing one.
    let is_there = |path: &PathBuf| path.try_exists().unwrap_or(true);
    if invocation.process.is_none() && !paths.iter().any(is_there) {
        paths.clear();
    }
    if paths.is_empty() {
        let name = program.name();
        let file =
            if program == Program::Haproxy { "haproxy.cfg".to_owned() } else { format!("{name}.conf") };
        let usual =
            [format!("/etc/{name}"), format!("/usr/local/etc/{name}"), format!("/usr/local/{name}/conf")];
        paths.extend(usual.iter().map(|directory| locate(&format!("{directory}/{file}"))).find(is_there));
    }
    for path in &paths {
        sources.add_path(path, Some(program))?;
    }
    match program {
        Program::Haproxy if !paths.is_empty() => {
            sources.environment.extend(invocation.environment.clone());
            let of_image = || version(invocation.environment.get("HAPROXY_VERSION")?);
            sources.haproxy_version =
                sources.haproxy_version.or_else(of_image).or_else(|| packaged_version(&sources.root));
        }
        Program::Keepalived => {
            if let (Some(host), Some(id)) = (&mut sources.host, invocation.values("-i", "--config-id").pop())
            {
                id.clone_into(&mut host.name);
            }
        }
        _ => {}
    }
    Ok(())
}

/// ucarp has no file of its own. Debian's comes first, because ucarp may erase the password from its command line.
fn add_ucarp(running: &[Invocation], sources: &mut Sources) -> Result<(), Error> {
    let mut files = Files::new(&sources.root);
    let interfaces = files.read(&files.resolve(INTERFACES, Path::new(""))).ok();
    let has_ucarp = |file: &File| file.text.lines().any(|line| line.trim_start().starts_with("ucarp-"));
    if let Some(file) = interfaces.filter(has_ucarp) {
        sources.ucarp.push(file);
    } else if !running.is_empty() {
        let arguments =
            running.iter().flat_map(|it| shlex::try_join(it.arguments.iter().map(String::as_str)));
        let lines: String = arguments.map(|arguments| format!("ucarp {arguments}\n")).collect();
        sources.ucarp.push(File::decode("ucarp's command line", lines.as_bytes())?);
    }
    Ok(())
}

/// The version of Debian's package of HAProxy.
fn packaged_version(root: &Path) -> Option<(u32, u32)> {
    let status = Files::new(root).read_bytes(&root.join("var/lib/dpkg/status")).ok()?;
    let status = cygnet_config::lossy_text_of(&status);
    let package = status.split("\n\n").find(|package| package.starts_with("Package: haproxy\n"))?;
    version(package.lines().find_map(|line| line.strip_prefix("Version: "))?.rsplit(':').next()?)
}

/// Parses the major and minor number of a version such as `2.6.12-1`.
#[must_use]
pub fn version(text: &str) -> Option<(u32, u32)> {
    let mut numbers = text.split(['.', '-']);
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}
