//! The hooks, and the files that stand for a cloud and a chat. Each hook appends its event to its file.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use anyhow::{Context, Result};
use serde::Deserialize;

use super::file;
use crate::chaos::topology::{Name, PUBLIC};

/// The name of the hook that moves the public address.
pub(in crate::chaos) const CLOUD: &str = "cloud";
pub(in crate::chaos) const CHAT: &str = "chat";
const LOCAL: &str = "notify";

/// An event as a hook gets it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::chaos) struct Event {
    pub id: String,
    pub node: String,
    pub kind: String,
    pub subject: String,
    pub unix_ms: u64,
    pub text: String,
}

/// Writes the script that all hooks run.
pub(super) fn install() -> Result<()> {
    let script = format!(
        "#!/bin/sh\ncd {} && read -r event || exit\n\
         if [ -e \"$1.down\" ]; then touch \"$1.failed\"; exit 1; fi\n\
         if [ /proc/self/ns/net -ef \"$1.down-on\" ]; then exit 1; fi\n\
         printf '%s\\n' \"$event\" >> \"logs/$1.log\"\n",
        file("").display()
    );
    fs::write(file("hook"), script)?;
    Ok(fs::set_permissions(file("hook"), fs::Permissions::from_mode(0o755))?)
}

/// The hooks' part of the cluster file.
pub(in crate::chaos) fn tables() -> String {
    let table = |name: &str, keys: &str| {
        format!(
            "[[hook]]\nname = \"{name}\"\ncommand = [\"{}\", \"{name}\"]\n{keys}\n",
            file("hook").display()
        )
    };
    let cloud = format!("events = [\"active\"]\nabout = [\"vip {}\"]\nlatest_only = true", PUBLIC.name);
    let local = format!(
        "events = [\"active\", \"standby\", \"down\"]\nabout = [\"vip {}\"]\nlocal = true",
        PUBLIC.name
    );
    // The promises follow each service, so its alert must not be joined with those of others.
    table(CLOUD, &cloud) + &table(CHAT, "events = [\"alert\", \"no-server\"]") + &table(LOCAL, &local)
}

/// Assigns the address to its first holder, as an administrator does when setting up the cloud.
pub(super) fn reset(holder: Name) -> Result<()> {
    Ok(fs::write(file(&format!("logs/{CLOUD}.log")), format!("{{\"node\":\"{holder}\"}}\n"))?)
}

/// The successful runs of the address hook.
pub(in crate::chaos) fn cloud() -> Result<Vec<Event>> {
    events(CLOUD)
}

/// The messages in the chat.
pub(in crate::chaos) fn chat() -> Result<Vec<Event>> {
    events(CHAT)
}

/// The runs of the local hook on all nodes.
pub(in crate::chaos) fn local() -> Result<Vec<Event>> {
    events(LOCAL)
}

/// Makes the address hook fail, or succeed again.
pub(in crate::chaos) fn set_cloud_down(is_down: bool) -> Result<()> {
    let (down, failed) = (file(&format!("{CLOUD}.down")), file(&format!("{CLOUD}.failed")));
    if !is_down {
        return Ok(fs::remove_file(down)?);
    }
    if failed.exists() {
        fs::remove_file(failed)?;
    }
    Ok(fs::write(down, "")?)
}

/// Makes the chat's hook fail on one node.
pub(in crate::chaos) fn break_chat(node: Name) -> Result<()> {
    Ok(symlink(format!("/run/netns/{node}"), file(&format!("{CHAT}.down-on")))?)
}

pub(in crate::chaos) fn repair_chat() -> Result<()> {
    Ok(fs::remove_file(file(&format!("{CHAT}.down-on")))?)
}

/// Whether the address hook has failed since the cloud last went down.
pub(in crate::chaos) fn cloud_has_failed() -> bool {
    file(&format!("{CLOUD}.failed")).exists()
}

fn events(hook: &str) -> Result<Vec<Event>> {
    let text = fs::read_to_string(file(&format!("logs/{hook}.log"))).unwrap_or_default();
    text.lines()
        .map(|line| serde_json::from_str(line).with_context(|| format!("hook {hook} got {line}")))
        .collect()
}
