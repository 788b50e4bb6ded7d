//! Passes the sticky clients to the new process while there is no quorum, and the log lacks the recent ones. They can
//! exceed a message, so they go into a memory file: one JSON array for each.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Seek};
use std::net::IpAddr;
use std::os::fd::OwnedFd;

use cygnet_traffic::clients::{ClientEntry, ClientTable};
use rustix::fs::{MemfdFlags, memfd_create};

pub(super) fn export(clients: &ClientTable) -> io::Result<OwnedFd> {
    let mut out = BufWriter::new(File::from(memfd_create("sticky-clients", MemfdFlags::CLOEXEC)?));
    let mut result = Ok(());
    clients.for_each(|ClientEntry { service, client, server, seen }| {
        if result.is_ok() {
            result = serde_json::to_writer(&mut out, &(service, client, server, seen));
        }
    });
    result?;
    out.rewind()?;
    Ok(out.into_inner()?.into())
}

/// To be called after the log has filled the table. Entries that differ from it are replicated when the quorum returns.
pub(crate) fn import(clients: &ClientTable, file: OwnedFd) -> io::Result<()> {
    for entry in serde_json::Deserializer::from_reader(BufReader::new(File::from(file))).into_iter() {
        let (service, client, server, seen): (String, IpAddr, String, u32) = entry?;
        clients.remember(clients.name(&service), client, clients.name(&server), seen, 0);
    }
    Ok(())
}
