//! `cygnet access hash` and `cygnet access password`.

use std::fs::{self, File};
use std::io::{self, BufRead, ErrorKind, Read, Write, stderr, stdin};
use std::path::Path;

use cygnet_config::{NotText, entries_of, shortened, text_of, user_name_problem};
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_traffic::access::passwords::{Passwords, file, hash_password};
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};
use serde::Serialize;

use super::Session;
use super::config::file_error;
use super::draft::{Draft, target_of};
use super::exit::{CommandResult, Exit};

/// How much input is read, bytes. It is far more than a password may have.
const INPUT_MAX: u64 = 4096;
const CTRL_C: u8 = 3;

#[derive(Serialize)]
struct Hashed<'m> {
    user: &'m str,
    hash: &'m str,
}

#[derive(Serialize)]
struct Changed<'m> {
    file: &'m Path,
    user: &'m str,
    change: &'static str,
}

pub(super) fn print_hash(user: &str, session: &mut Session<'_>) -> CommandResult {
    check_name(user)?;
    let hash = read_and_hash()?;
    if !session.screen.write_if_json(&Hashed { user, hash: &hash })? {
        // A JSON string without control characters is also a TOML string.
        session.screen.line(&format!("{} = \"{hash}\"", serde_json::Value::from(user)))?;
    }
    Ok(Exit::Ok)
}

/// Adds a user to a password file, or changes the password.
pub(super) fn set(path: &Path, user: &str, session: &mut Session<'_>) -> CommandResult {
    check_name(user)?;
    if user.starts_with('#') || user.trim() != user {
        let what = "in a password file, a name cannot begin with `#`, nor begin or end with a space";
        return Err(ApiError::new(ErrorCode::Usage, what, "choose another name").into());
    }
    // A wrong path should fail before the prompt.
    read_file(path)?;
    edit_file(path, user, Some(&read_and_hash()?), session)
}

pub(super) fn remove(path: &Path, user: &str, session: &mut Session<'_>) -> CommandResult {
    edit_file(path, user, None, session)
}

fn edit_file(path: &Path, user: &str, hash: Option<&str>, session: &mut Session<'_>) -> CommandResult {
    let _lock = lock_directory(path).map_err(|error| file_error("write", path, &error))?;
    let mut edited = file::edit(&read_file(path)?, user, hash);
    let change = match (hash, edited.had_user) {
        (Some(_), false) => "added",
        (Some(_), true) => "changed",
        (None, true) => "removed",
        (None, false) => {
            let what = format!("{} has no user {}", path.display(), shortened(user));
            return Err(ApiError::new(ErrorCode::NotFound, what, "nothing was changed").into());
        }
    };
    if edited.text.trim().is_empty() {
        // An empty file looks like one whose writing was interrupted, and nodes refuse it.
        edited.text = "# no users\n".to_owned();
    }
    Draft::write(path, &edited.text)?.commit()?;
    if let Err(why) = Passwords::parse(entries_of(&edited.text)) {
        let what = format!("user {user} was {change}, but nodes will refuse {}", path.display());
        return Err(ApiError::new(ErrorCode::Error, what, why).into());
    }
    if !session.screen.write_if_json(&Changed { file: path, user, change })? {
        session.screen.line(&format!("{}: user {user} was {change}", path.display()))?;
        session.screen.line("note: if the file is named with `shared:`, run `cygnet config apply` now")?;
    }
    Ok(Exit::Ok)
}

/// Keeps two commands from undoing each other's edits. The file may not exist yet, so it cannot carry the lock.
fn lock_directory(path: &Path) -> io::Result<File> {
    let directory = File::open(target_of(path)?.with_file_name("."))?;
    directory.lock()?;
    Ok(directory)
}

/// A missing file counts as empty. Another kind of file is refused, because its lines would be taken for users.
fn read_file(path: &Path) -> Result<String, ApiError> {
    let refusal =
        |why: &str, remedy| ApiError::new(ErrorCode::Error, format!("{}: {why}", path.display()), remedy);
    let bytes = match fs::metadata(path) {
        Ok(found) if found.is_file() => fs::read(path).map_err(|error| file_error("read", path, &error))?,
        Ok(_) => return Err(refusal("it is not a regular file", "name the password file")),
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(file_error("read", path, &error)),
    };
    let text = text_of(&bytes).map_err(|why| refusal(&why.to_string(), NotText::REMEDY))?;
    let is_foreign = |(_, line): &(usize, &str)| !line.contains(':') && !line.contains("\" = \"$");
    if let Some((number, _)) = entries_of(&text).find(is_foreign) {
        return Err(refusal(&format!("line {number} is not a user with a hash"), "is it the password file?"));
    }
    Ok(text)
}

fn check_name(user: &str) -> Result<(), ApiError> {
    user_name_problem(user)
        .map_or(Ok(()), |what| Err(ApiError::new(ErrorCode::Usage, what, "choose another name")))
}

fn read_and_hash() -> Result<String, ApiError> {
    let password = match tcgetattr(stdin()) {
        Ok(terminal) => prompt_twice(&terminal),
        Err(_) => read_piped(stdin()),
    };
    let hash = password.and_then(|password| hash_password(password.as_bytes()));
    hash.map_err(|what| ApiError::new(ErrorCode::Error, what, "enter the password again"))
}

fn read_piped(input: impl Read) -> Result<String, String> {
    let mut bytes = Vec::new();
    input.take(INPUT_MAX).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    let text = text_of(&bytes).map_err(|reason| format!("cannot read the password: {reason}"))?;
    let password = text.trim_end_matches(['\r', '\n']);
    if password.contains(char::is_control) {
        return Err("the password has several lines, or a control character".to_owned());
    }
    Ok(password.to_owned())
}

fn prompt_twice(terminal: &Termios) -> Result<String, String> {
    let mut hidden = terminal.clone();
    // Ctrl-C only ends the line, because the signal would leave the terminal without echo.
    hidden.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
    hidden.special_codes[SpecialCodeIndex::VEOL] = CTRL_C;
    tcsetattr(stdin(), OptionalActions::Flush, &hidden).map_err(|error| error.to_string())?;
    let both = prompt("Password: ").and_then(|first| Ok((first, prompt("Again: ")?)));
    let _ = tcsetattr(stdin(), OptionalActions::Now, terminal);
    match both.map_err(|error| error.to_string())? {
        (first, second) if first == second => read_piped(&first[..]),
        _ => Err("the two passwords differ".to_owned()),
    }
}

fn prompt(text: &str) -> io::Result<Vec<u8>> {
    write!(stderr(), "{text}")?;
    let mut input = stdin().lock();
    // A terminal returns one line for each read.
    let line = input.fill_buf()?.to_vec();
    input.consume(line.len());
    writeln!(stderr())?;
    if line.contains(&CTRL_C) { Err(io::Error::other("interrupted")) } else { Ok(line) }
}

#[cfg(test)]
mod tests {
    use super::read_piped;

    #[test]
    fn a_piped_password_is_the_same_however_its_file_was_saved() {
        let utf16: Vec<u8> = "\u{feff}pä ss\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for input in ["pä ss".as_bytes(), "pä ss\n".as_bytes(), "\u{feff}pä ss\r\n".as_bytes(), &utf16] {
            assert_eq!(read_piped(input).unwrap(), "pä ss");
        }
        assert!(read_piped(&b"anna\nsecret\n"[..]).unwrap_err().contains("several lines"));
    }
}
