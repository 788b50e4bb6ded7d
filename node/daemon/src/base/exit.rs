//! The exit codes of the program.

use std::process::ExitCode;

use crate::base::api::types::ErrorCode;

/// The exit codes; scripts rely on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Success.
    Ok = 0,
    /// A general failure.
    Error = 1,
    /// The command line is invalid.
    Usage = 2,
    /// There are differences, or a dry run would change something.
    Differs = 3,
    /// The pair is degraded or down (`status --check`).
    Degraded = 4,
    /// Too few voters can be reached to decide anything.
    NoQuorum = 5,
    /// Refused: a precondition does not hold, or it was not confirmed.
    Refused = 6,
    /// The node did not respond in time.
    TimedOut = 7,
    /// The node cannot start until an operator corrects its files (`cygnet run`): trying again does not help.
    /// `EX_CONFIG` of sysexits(3); the service unit names it.
    Misconfigured = 78,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

impl From<ErrorCode> for Exit {
    fn from(code: ErrorCode) -> Self {
        match code {
            ErrorCode::Error | ErrorCode::Invalid | ErrorCode::NotFound | ErrorCode::Unreachable => {
                Self::Error
            }
            ErrorCode::Usage => Self::Usage,
            ErrorCode::NoQuorum => Self::NoQuorum,
            ErrorCode::Refused | ErrorCode::Forbidden => Self::Refused,
            ErrorCode::TimedOut => Self::TimedOut,
        }
    }
}
