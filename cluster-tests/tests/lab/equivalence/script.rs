//! The steps of a script, and what each records about the proxy that runs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use anyhow::{Context, Result};
use cygnet_lab::wait;

use super::client::{self, LIMIT, Request, Response};
use super::servers::{NAMES, Server};

/// The requests from which shares are taken.
const SAMPLE: usize = 24;
/// Headers that concern one connection, or the moment.
const UNCOMPARED: [&str; 6] =
    ["connection", "keep-alive", "content-length", "transfer-encoding", "date", "x-served-by"];
/// Headers that belong to a proxy's own error page.
const OF_ERROR_PAGE: [&str; 4] = ["content-type", "cache-control", "server", "www-authenticate"];

/// Observations by `step: aspect`.
pub(super) type Record = BTreeMap<String, String>;

pub(super) struct Script<'s> {
    pub(super) servers: &'s [Arc<Server>],
    pub(super) record: Record,
}

impl Script<'_> {
    pub(super) fn server(&self, name: &str) -> Arc<Server> {
        Arc::clone(&self.servers[NAMES.iter().position(|known| *known == name).unwrap()])
    }

    pub(super) fn note(&mut self, step: &str, aspect: &str, value: impl ToString) {
        self.record.insert(format!("{step}: {aspect}"), value.to_string());
    }

    /// Sends each request on a new connection.
    pub(super) fn send(&mut self, requests: impl IntoIterator<Item = Request>) {
        for request in requests {
            self.observe(&request.label(), &request, request.send());
        }
    }

    /// Records what the client and the server have got.
    pub(super) fn observe(&mut self, step: &str, request: &Request, response: Result<Response>) {
        let Ok(mut response) = response else { return self.note(step, "status", "no response") };
        self.note(step, "status", &response.status);
        response.certificate.iter().for_each(|subject| self.note(step, "certificate", subject));
        if let Some(server) = response.server() {
            self.note(step, "pool", &server[..1]);
            self.observe_head(step, &response.body);
        } else {
            if response.status.starts_with('2') {
                self.note(step, "body", &response.body);
            }
            response.headers.retain(|name, _| !OF_ERROR_PAGE.contains(&name.as_str()));
        }
        if let Some(location) = response.headers.get_mut("location").filter(|it| it.starts_with('/')) {
            location.insert_str(0, request.split().0);
        }
        for (name, value) in response.headers.iter().filter(|(name, _)| !UNCOMPARED.contains(&name.as_str()))
        {
            self.note(step, &format!("response header {name}"), value);
        }
    }

    fn observe_head(&mut self, step: &str, head: &str) {
        let Some((request, version)) = head.lines().next().and_then(|line| line.rsplit_once(' ')) else {
            return;
        };
        self.note(step, "request", request);
        self.note(step, "version", version);
        for (name, value) in
            client::headers(head.lines()).iter().filter(|(name, _)| !UNCOMPARED.contains(&name.as_str()))
        {
            self.note(step, &format!("request header {name}"), value);
        }
    }

    /// Records the health check that a server gets.
    pub(super) fn observe_check(&mut self, name: &str) -> Result<()> {
        let server = self.server(name);
        let head = wait::until(LIMIT, "a check", || {
            Ok(Some(server.check.lock().unwrap().join("\n")).filter(|it| !it.is_empty()))
        })?;
        self.observe_head("check", &head);
        Ok(())
    }

    /// Waits until new connections are spread by these weights, without a failure. With no weights, all must fail.
    pub(super) fn await_shares(&self, request: &Request, weights: &[(&str, usize)]) -> Result<()> {
        let total: usize = weights.iter().map(|(_, weight)| weight).sum();
        let mut counts = BTreeMap::new();
        let outcome = wait::until(LIMIT, &format!("the shares {weights:?}"), || {
            counts.clear();
            for _ in 0..SAMPLE {
                *counts.entry(served_by(request.send())).or_insert(0_usize) += 1;
            }
            let has_share = |(name, weight): &(&str, usize)| {
                counts
                    .get(&Some((*name).to_owned()))
                    .is_some_and(|count| count.abs_diff(SAMPLE * weight / total) <= 2)
            };
            let are_right = counts.len() == weights.len() && weights.iter().all(has_share);
            Ok((if weights.is_empty() { counts.keys().eq([&None]) } else { are_right }).then_some(()))
        });
        outcome.with_context(|| format!("the last sample was {counts:?}"))
    }

    /// Records whether the requests of one connection reach one server or several.
    pub(super) fn keep_connection(&mut self, request: &Request) -> Result<()> {
        let mut connection = request.connect()?;
        self.count_servers("kept connection", (0..SAMPLE).map(|_| connection.exchange(request)));
        Ok(())
    }

    pub(super) fn count_servers(&mut self, step: &str, responses: impl Iterator<Item = Result<Response>>) {
        let servers: BTreeSet<_> = responses.map(served_by).collect();
        self.note(step, "failures", servers.contains(&None));
        self.note(step, "several servers", servers.len() > 1);
    }

    pub(super) fn set_check(&self, names: &[&str], passes: bool) {
        names.iter().for_each(|name| self.server(name).fails_check.store(!passes, SeqCst));
    }

    /// Takes three servers of equal weight through a failed check, a death, the loss of all, and their return.
    pub(super) fn fail_servers(&mut self, request: &Request) -> Result<()> {
        self.await_shares(request, &[("a1", 1), ("a2", 1), ("a3", 1)])?;
        self.observe_check("a1")?;
        self.keep_connection(request)?;
        self.set_check(&["a1"], false);
        self.await_shares(request, &[("a2", 1), ("a3", 1)])?;
        self.server("a2").kill()?;
        self.await_shares(request, &[("a3", 1)])?;
        self.set_check(&["a3"], false);
        self.await_shares(request, &[])?;
        self.observe("all servers down", request, request.send());
        self.servers.iter().try_for_each(Server::reset)?;
        self.await_shares(request, &[("a1", 1), ("a2", 1), ("a3", 1)])
    }
}

fn served_by(response: Result<Response>) -> Option<String> {
    response.ok()?.server().map(str::to_owned)
}
