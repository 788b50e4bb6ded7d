//! The later steps of a conversation that the configuration describes.

use std::sync::atomic::{AtomicU8, Ordering};

use cygnet_config::model::SendExpect;
use memchr::memmem;

use super::{ANSWER, Failure, READ_BYTES, Stream, read};
use crate::health::protocol::printable;

/// The longest answer that is searched for a text, bytes.
const ANSWER_MAX: usize = 64 * 1024;

pub(super) async fn go_on(
    stream: &mut Stream,
    steps: &[SendExpect],
    stage: &AtomicU8,
) -> Result<(), Failure> {
    let mut heard = Vec::new();
    for SendExpect { send, expect } in steps {
        stage.fetch_add(1, Ordering::Relaxed);
        if !send.is_empty() {
            // What came before is no answer to this.
            heard.clear();
            super::send(stream, send).await?;
        }
        loop {
            if let Some(at) = memmem::find(&heard, expect) {
                heard.drain(..at + expect.len());
                break;
            }
            let mut buffer = [0; READ_BYTES];
            let count = read(stream, &mut buffer).await?;
            heard.extend_from_slice(&buffer[..count]);
            if count == 0 || heard.len() > ANSWER_MAX {
                return Err(without(expect, &heard, stage.load(Ordering::Relaxed) - ANSWER));
            }
        }
    }
    Ok(())
}

fn without(expected: &[u8], heard: &[u8], step: u8) -> Failure {
    let [expected, heard] = [expected, heard].map(printable);
    Failure::Server(match heard.as_str() {
        "" => format!("the connection ended without \"{expected}\" in step {step}"),
        heard => format!("answered \"{heard}\" without \"{expected}\" in step {step}"),
    })
}
