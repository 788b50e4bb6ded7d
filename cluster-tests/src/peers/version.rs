//! The versions of the programs that a report compares. Each program is asked itself, because `cluster-tests/bench/peers.sh` puts
//! others in the place of the installed ones.

use std::path::Path;
use std::process::Command;

use crate::command;

/// The version that `program` prints for `argument`, with that of its OpenSSL: `3.0.11-1 with OpenSSL 3.5.1`.
#[must_use]
pub fn of_program(program: &Path, argument: &str) -> String {
    let Ok(output) = Command::new(program).arg(argument).output() else {
        return "not found".to_owned();
    };
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    let version = number_in(&text).unwrap_or_else(|| "unknown".to_owned());
    with_openssl(version, program, argument)
}

/// The version of Debian's package, for a program that is always the installed one.
#[must_use]
pub fn of_package(package: &str) -> String {
    command::run("dpkg-query", &["-W", "-f", "${Version}", package]).unwrap_or_else(|_| "unknown".to_owned())
}

/// Appends the version of the OpenSSL that `program` loads, if any. A static program runs, so `argument` must make it
/// exit.
#[must_use]
pub fn with_openssl(version: String, program: &Path, argument: &str) -> String {
    match openssl_of(program, argument) {
        Some(openssl) => format!("{version} with OpenSSL {openssl}"),
        None => version,
    }
}

fn openssl_of(program: &Path, argument: &str) -> Option<String> {
    // ldd(1) would use the machine's loader instead of the program's.
    let output = Command::new(program).arg(argument).env("LD_TRACE_LOADED_OBJECTS", "1").output().ok()?;
    let libraries = String::from_utf8_lossy(&output.stdout);
    let line = libraries.lines().find(|line| line.contains("libcrypto.so"))?;
    let (_, location) = line.split_once(" => ")?;
    let (library, _) = location.rsplit_once(" (")?;
    let banner = "OpenSSL [0-9][0-9a-z.]+ +[0-9]+ [A-Z][a-z]{2} [0-9]{4}";
    number_in(&command::run("grep", &["-aoE", banner, library]).ok()?)
}

/// The version number in the first line of `text`.
fn number_in(text: &str) -> Option<String> {
    let line = text.lines().next()?;
    let mut words = line.split([' ', '/']).map(|word| word.trim_start_matches('v'));
    words.find(|word| word.starts_with(|first: char| first.is_ascii_digit())).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_is_found_in_the_output_of_each_program() {
        for (text, number) in [
            ("HAProxy version 3.0.11-1 2025/06/02 - https://haproxy.org/\nStatus: 1", Some("3.0.11-1")),
            ("nginx version: nginx/1.26.3\n", Some("1.26.3")),
            ("v2.11.2 h1:abc=\n", Some("2.11.2")),
            ("cygnet 0.3.0+816c27a5\n", Some("0.3.0+816c27a5")),
            ("unknown option\n1", None),
        ] {
            assert_eq!(number_in(text).as_deref(), number);
        }
    }

    #[test]
    fn the_reported_openssl_is_the_loaded_one() {
        let loaded = openssl::version::version().split(' ').nth(1);
        let this_program = std::env::current_exe().unwrap();
        assert_eq!(openssl_of(&this_program, "--list").as_deref(), loaded);
        assert_eq!(openssl_of(Path::new("true"), "--version"), None);
    }
}
