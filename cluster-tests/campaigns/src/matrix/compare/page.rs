//! The page of the manual. Pure.

use super::accepted::{ACCEPTED, UNREPORTED};
use super::balancers::TRACK_TIMEOUT;
use super::clients::{TCP_TIMEOUT, UDP_TIMEOUT};
use super::events::EVENTS;
use super::grade::{Grade, MARGINS};
use super::measures::{ENDING, ROUND};
use super::row::Row;
use super::services::Service;
use super::trial::OBSERVATION;

/// The result, with the moves of the address after the other events.
pub(super) fn table(rows: &[Row]) -> String {
    let mut text =
        "| event | better | same | worse | untrue | alerts |\n|---|---|---|---|---|---|\n".to_owned();
    text.extend(rows.iter().filter(|row| !row.event.is_move).map(line));
    if rows.iter().any(|row| row.event.is_move) {
        text += "| **Moves of the address** | | | | | |\n";
        text.extend(rows.iter().filter(|row| row.event.is_move).map(line));
    }
    text
}

fn line(row: &Row) -> String {
    let [better, same] = [Grade::Better, Grade::Same].map(|grade| row.services(grade).len());
    let names: Vec<_> = row.services(Grade::Worse).into_iter().map(Service::name).collect();
    let mut worse = names.len().to_string();
    if !names.is_empty() && better + same > 0 {
        worse += &format!(": {}", names.join(", "));
    }
    let (untrue, alerts) = (row.untrue.len(), row.claims.alerts.len());
    format!("| {} | {better} | {same} | {worse} | {untrue} | {alerts} |\n", row.event.description)
}

/// The section on the accepted cells, which does not depend on a run.
fn accepted_section() -> String {
    let mut text = "## Accepted worse cells

These cells count as worse above, but do not fail `make compare`. Any other worse cell does.
An accepted cell fails it too if, in both runs, the cell exceeds its bound or is worse in another measure. Alerts are only counted.

| event | services | at most | reason |
|---|---|---|---|
"
    .to_owned();
    for event in EVENTS {
        for entry in ACCEPTED.iter().filter(|entry| entry.event == event.name) {
            let services = entry.services.join(", ");
            let bounds = entry.bounds_text();
            text += &format!("| {} | {services} | {bounds} | {} |\n", event.description, entry.reason);
        }
    }
    text += "
An untrue statement fails `make compare` if it occurs in both runs. Only these services may be shown as up despite a fault:

| event | services | reason |
|---|---|---|
";
    for event in EVENTS {
        for entry in UNREPORTED.iter().filter(|entry| entry.event == event.name) {
            text +=
                &format!("| {} | {} | {} |\n", event.description, entry.services.join(", "), entry.reason);
        }
    }
    text
}

pub(super) fn page(rows: &[Row], machine: &str) -> String {
    let table = table(rows);
    let accepted = accepted_section();
    let kinds = Service::all()
        .iter()
        .filter(|it| !it.has_check)
        .map(|it| it.kind.name)
        .collect::<Vec<_>>()
        .join(", ");
    let count = Service::all().len();
    let [round, tcp, udp, ending] = [ROUND, TCP_TIMEOUT, UDP_TIMEOUT, ENDING].map(|time| time.as_secs_f64());
    format!(
        "# Everyday events, compared with HAProxy and nginx

The same clients go through each event twice: with a pair of Cygnet nodes, and with keepalived and HAProxy, or nginx for UDP.
The table counts the services, of {count}, in which Cygnet does better, the same or worse. `make compare` writes this file; do not edit it.
The [failure matrix](failure-matrix.md) covers crashes and network faults.

{table}
{accepted}
## Method

- **Services:** {kinds}. Each has two servers, and runs with default settings and with a health check (*-checked*).
- **Local servers:** in these events, each node has one server on loopback, for tcp, tls, tls-passthrough, site and udp.
  `[vip.check]` and a `vrrp_script` with `init_fail` send it a request every second, wait {TRACK_TIMEOUT} s for the response, and change their state after two results.
- **Clients:** in each service, 2 to 8 open a connection every {round} s, and as many send a request in a session or UDP flow.
  They wait {tcp} s for a response, or {udp} s with UDP, and continue for {OBSERVATION} s after the event. A response from the wrong application is a failure.
- **Measures:** failed requests, the time until the last of them, sessions that are reset or hang, sticky clients that change their server,
  and working servers without a request in the last {ending} s. A TCP session that dies with its server does not count, nor does a client that leaves a dead one.
- **Worse** means worse in any measure, in two runs out of two, or that Cygnet refuses a command of the event. **Better** means better in some measure and worse in none, in one run.
- **No loss:** with an added address, a replaced node, a removed password, a slow cloud or calls, one lost request or session of Cygnet fails the comparison.
  A removed user who gets in counts as a failed request. The peers get each edit on both nodes, and Cygnet on one.
- **Calls:** in these events, a long UDP flow counts as reset if its server sees a new source address or port, which ends a TURN call or a DTLS session.
  A reload stands for the upgrade of nginx, because both replace its workers.
- **Noise:** a difference counts if it exceeds {MARGINS}. A slower recovery also needs two more failed requests.
  A run is discarded if its clients were late for lack of CPU.
- **Untrue** counts the verdicts, states of services and numbers of connections that contradict the clients or the servers. **Alerts** are those that a hook gets.
- **HAProxy** has `redispatch`, `retries`, `peers`, `resolvers` with `hold nx 5s`, and seamless reloads with a state file. keepalived tracks it.
  It has a check only where Cygnet's file has one, and Cygnet's default timing. So some better results come from the connect check that Cygnet runs by default.
  Others arise because HAProxy retries a sticky client's dead server for longer than that client waits.
- **nginx** has passive checks only. It expects a response within 1 s, except for sticky flows, which it hashes. It is reloaded 1 s after a change in DNS.
- The peers proxy all services on one node, also those that Cygnet spreads or forwards in the kernel. A proxy can retry a refused connection, and the kernel cannot.
- Measured on: {machine}.

`make compare ARGS=\"--events server-off --services udp,udp-checked\"` prints the figures of some cells, and `ARGS=--list` all names. The logs stay in `target/compare`.
A new service or event is one entry in `services.rs` or `events.rs` in `cluster-tests/campaigns/src/matrix/compare/`, and `accepted.rs` has the accepted cells.
`PEERS=trixie` selects [the peers of Debian 13](benchmarks.md#newer-peers), and so adds *h3-site*: a site whose clients use HTTP/3, with downloads as its sessions.
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_shows_each_accepted_cell_with_its_bound_and_reason() {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/develop/comparison.md");
        let section = accepted_section();
        assert!(page(&[], "").contains(&section));
        assert!(std::fs::read_to_string(file).unwrap().contains(&section), "the manual lacks:\n{section}");
    }
}
