//! Chooses the exit status of a failed start. It decides whether systemd retries, or waits for an operator to correct
//! the files.

use std::io::{self, ErrorKind};

use crate::base::exit::Exit;

/// An error that only a person can correct, in the node's file or because the node is in no cluster yet.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct OperatorError(String);

/// Marks an error in the node's files as one that only an operator can correct. Disk errors are not marked: they may
/// be temporary.
pub(crate) fn mark(error: anyhow::Error) -> anyhow::Error {
    let of_a_person = |kind| {
        matches!(
            kind,
            ErrorKind::NotFound
                | ErrorKind::PermissionDenied
                | ErrorKind::InvalidData
                | ErrorKind::IsADirectory
                | ErrorKind::NotADirectory
        )
    };
    let mut faults = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    if faults.all(|fault| of_a_person(fault.kind())) {
        OperatorError(format!("{error:#}")).into()
    } else {
        error
    }
}

/// The exit status for an error.
pub(crate) fn exit(error: &anyhow::Error) -> Exit {
    if error.is::<OperatorError>() { Exit::Misconfigured } else { Exit::Error }
}

#[cfg(test)]
mod tests {
    use anyhow::{Context, anyhow};

    use super::*;

    #[test]
    fn an_operator_error_has_its_own_exit_status() {
        let ends = |error| exit(&mark(error));
        let of_kind = |kind: ErrorKind| Err::<(), _>(io::Error::from(kind)).context("node.toml").unwrap_err();
        assert_eq!(ends(anyhow!("no such key")), Exit::Misconfigured);
        assert_eq!(ends(of_kind(ErrorKind::NotFound)), Exit::Misconfigured);
        assert_eq!(ends(of_kind(ErrorKind::StorageFull)), Exit::Error);
        assert_eq!(exit(&anyhow!("the port is taken")), Exit::Error);
        assert_eq!(mark(of_kind(ErrorKind::NotFound)).to_string(), "node.toml: entity not found");
    }

    #[test]
    fn systemd_does_not_restart_after_an_operator_error() {
        let unit = include_str!("../../../../../packaging/systemd/cygnet.service");
        let status = format!("\nRestartPreventExitStatus={}\n", Exit::Misconfigured as u8);
        assert!(unit.contains(&status), "{status}");
    }
}
