//! The result of a command.

use std::io;

use cygnet_daemon::base::api::types::ApiError;
pub(super) use cygnet_daemon::base::exit::Exit;

/// The reason why a command stopped early.
pub(super) enum Stop {
    /// The command failed.
    Failed(ApiError),
    /// The output could not be written.
    Output(io::Error),
}

impl From<ApiError> for Stop {
    fn from(error: ApiError) -> Self {
        Self::Failed(error)
    }
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Self::Output(error)
    }
}

/// The result of a command: its exit code, or the reason why it stopped.
pub(super) type CommandResult = Result<Exit, Stop>;
