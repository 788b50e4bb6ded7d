//! Runs the `steps` of a send/expect check.

use std::sync::atomic::{AtomicU8, Ordering};

use cygnet_config::model::SendExpect;
use memchr::memmem;

use super::{CheckFailure, READ_BYTES, RESPONSE, Stream, read};
use crate::health::protocol::printable;

/// The longest response that is searched for a text, in bytes.
const RESPONSE_MAX: usize = 64 * 1024;

pub(super) async fn run_steps(
    stream: &mut Stream,
    steps: &[SendExpect],
    stage: &AtomicU8,
) -> Result<(), CheckFailure> {
    let mut received = Vec::new();
    for SendExpect { send, expect } in steps {
        stage.fetch_add(1, Ordering::Relaxed);
        if !send.is_empty() {
            // Earlier input is not a response to this request.
            received.clear();
            super::send(stream, send).await?;
        }
        loop {
            if let Some(at) = memmem::find(&received, expect) {
                received.drain(..at + expect.len());
                break;
            }
            let mut buffer = [0; READ_BYTES];
            let count = read(stream, &mut buffer).await?;
            received.extend_from_slice(&buffer[..count]);
            if count == 0 || received.len() > RESPONSE_MAX {
                return Err(expectation_failure(expect, &received, stage.load(Ordering::Relaxed) - RESPONSE));
            }
        }
    }
    Ok(())
}

fn expectation_failure(expected: &[u8], received: &[u8], step: u8) -> CheckFailure {
    let [expected, received] = [expected, received].map(printable);
    CheckFailure::Server(match received.as_str() {
        "" => format!("the connection ended without \"{expected}\" in step {step}"),
        received => format!("answered \"{received}\" without \"{expected}\" in step {step}"),
    })
}
