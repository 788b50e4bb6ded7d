//! Recognises refused commands by their responses, because Pen's protocol has no status. `penctl` exits with 1
//! for such a response. This also works with an original Pen as the server.

use std::fmt::Display;

/// The prefix of our responses to commands with a wrong or missing argument. Pen would send an empty
/// response, or a value parsed from the wrong word. No valid response starts with this prefix.
pub const REFUSED: &str = "error: ";

/// Pen's own responses to commands that it did not carry out.
const PEN_DID_NOT: &[&str] = &[
    "do_cmd: ignoring ",
    "Exit is not enabled",
    "Unable to create webstats",
    "unable to set source address to ",
];

/// Commands without any effect since Pen 0.26. Pen responds that it ignores them, but a script that still
/// uses them loses nothing.
const OBSOLETE: &[&str] = &["'block'", "'delayed_forward'"];

/// The response to a command that is wrong or has failed.
pub fn refusal(why: impl Display) -> String {
    format!("{REFUSED}{why}\n")
}

/// Whether this is the response to a refused command.
#[must_use]
pub fn is_refusal(response: &[u8]) -> bool {
    let begins = |with: &&str| response.starts_with(with.as_bytes());
    let line = response.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let ends = |with: &&str| line.ends_with(with.as_bytes());
    let out_of_range = line.starts_with(b"Connection ") && line.ends_with(b" out of range");
    begins(&REFUSED) || out_of_range || PEN_DID_NOT.iter().any(begins) && !OBSOLETE.iter().any(ends)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_responses_are_recognised() {
        for response in [
            refusal("blacklist: 'x' is not a number").as_str(),
            "do_cmd: ignoring command starting with 'foo'\n",
            "do_cmd: ignoring tcp_fastclose without argument\n",
            "Connection 7 out of range\n",
            "unable to set source address to 'x'",
            "Exit is not enabled; restart with -X flag\n",
        ] {
            assert!(is_refusal(response.as_bytes()), "{response:?}");
        }
    }

    #[test]
    fn values_and_obsolete_commands_are_no_refusal() {
        for response in [
            "",
            "30\n",
            "Forcibly closing connection 7\n",
            "Connection 7:\nstate = 0\n",
            "do_cmd: ignoring command starting with 'block'\n",
            "do_cmd: ignoring command starting with 'delayed_forward'\n",
        ] {
            assert!(!is_refusal(response.as_bytes()), "{response:?}");
        }
    }
}
