//! A program that seems to take over from a node (`cygnet upgrade`), and then does not. It implements only the
//! framing of the hand-over: a length in four bytes, and JSON.

use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use cygnet_base::release::{PREVIOUS, RELEASE};
use serde_json::{Value, json};

/// The longest valid message.
const MESSAGE_MAX: usize = 2 << 20;

/// The way in which the stand-in fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum End {
    /// Hangs before its first message.
    Hangs,
    /// Refuses after it has received the node's state.
    Refuses,
    /// Is of the release before the previous one.
    Old,
    /// Exits after it has received everything, including the log.
    Dies,
    /// Hangs then.
    HangsAtLast,
}

/// Runs the stand-in; standard input is the socket to the node.
///
/// # Errors
/// If the node does not speak with it as with a new program, or [`End::Dies`].
pub fn run(end: End) -> Result<()> {
    let mut node = UnixStream::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    if end == End::Hangs {
        return silence(&mut node);
    }
    let release = if end == End::Old { PREVIOUS - 1 } else { RELEASE };
    let program = json!({"version": "9.9.9", "pid": std::process::id(), "release": release});
    say(&mut node, &json!({"here": {"program": program}}))?;
    wait(&mut node, "state")?;
    if end == End::Refuses {
        return say(&mut node, &json!({"refused": {"why": "it is Friday"}}));
    }
    say(&mut node, &json!("prepared"))?;
    wait(&mut node, "go")?;
    match end {
        End::HangsAtLast => silence(&mut node),
        _ => bail!("dies as it was told to"),
    }
}

/// Sends nothing until the node has closed the connection.
fn silence(node: &mut UnixStream) -> Result<()> {
    std::io::copy(node, &mut std::io::sink())?;
    Ok(())
}

fn say(node: &mut UnixStream, word: &Value) -> Result<()> {
    let body = word.to_string();
    node.write_all(&u32::try_from(body.len())?.to_be_bytes())?;
    Ok(node.write_all(body.as_bytes())?)
}

/// Reads messages, ignoring their attachments, until the one with this name.
fn wait(node: &mut UnixStream, name: &str) -> Result<()> {
    loop {
        let mut header = [0; 4];
        node.read_exact(&mut header).context("the node has closed the connection")?;
        let length = usize::try_from(u32::from_be_bytes(header))?;
        ensure!(length <= MESSAGE_MAX, "a word of {length} bytes");
        let mut body = vec![0; length];
        node.read_exact(&mut body)?;
        let word: Value = serde_json::from_slice(&body)?;
        if word.get(name).is_some() {
            return Ok(());
        }
        ensure!(word.get("abort").is_none(), "{word}");
    }
}
