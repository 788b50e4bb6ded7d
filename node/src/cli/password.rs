//! `cygnet access hash`.

use std::io::{self, BufRead, Read, Write, stderr, stdin};

use cygnet_config::{text_of, user_name_problem};
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_traffic::access::passwords::hash_password;
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};
use serde::Serialize;

use super::Session;
use super::exit::{CommandResult, Exit};

/// How much input is read, bytes. It is far more than a password may have.
const INPUT_MAX: u64 = 4096;
const CTRL_C: u8 = 3;

#[derive(Serialize)]
struct Hashed<'m> {
    user: &'m str,
    hash: &'m str,
}

pub(super) fn print_hash(user: &str, session: &mut Session<'_>) -> CommandResult {
    if let Some(what) = user_name_problem(user) {
        return Err(ApiError::new(ErrorCode::Usage, what, "choose another name").into());
    }
    let password = match tcgetattr(stdin()) {
        Ok(terminal) => prompt_twice(&terminal),
        Err(_) => read_piped(stdin()),
    };
    let hash = password.and_then(|password| hash_password(password.as_bytes()));
    let hash = hash.map_err(|what| ApiError::new(ErrorCode::Error, what, "enter the password again"))?;
    if !session.screen.write_if_json(&Hashed { user, hash: &hash })? {
        // A JSON string without control characters is also a TOML string.
        session.screen.line(&format!("{} = \"{hash}\"", serde_json::Value::from(user)))?;
    }
    Ok(Exit::Ok)
}

fn read_piped(input: impl Read) -> Result<String, String> {
    let mut bytes = Vec::new();
    input.take(INPUT_MAX).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    let text = text_of(bytes).map_err(|reason| format!("cannot read the password: {reason}"))?;
    let password = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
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
