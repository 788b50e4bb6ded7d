//! Project rules that the compiler does not check.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// How far above an `unsafe` block its reason may stand, lines.
const SAFETY_COMMENT_REACH: usize = 6;

/// Modules that use neither a clock nor sockets, so that they can be replayed and simulated.
const PURE: &[&str] = &[
    "ha/base/src/time.rs",
    "ha/base/src/vip/",
    "ha/src/connections/",
    "ha/src/consensus/core",
    "ha/src/consensus/countdown.rs",
    "ha/src/consensus/node/",
    "ha/src/consensus/rotation",
    "ha/src/spread/",
    "ha/src/state/",
    "ha/src/vip/driver/advertised.rs",
    "ha/src/vip/driver/spreading/rules.rs",
    "ha/src/vip/ranking/",
    "ha/src/vip/sync_group/",
    "ha/src/vip/holder",
    "ha/src/vip/peers",
    "ha/src/vip/election/",
    "ha/src/vip/core/",
    "ha/src/vip/moves/",
    "ha/src/vip/watch",
    "ha/src/vip/shared/",
    "ha/src/vip/router/",
    "netlink/src/wire/",
    "cluster-tests/sim/src/",
    "node/daemon/src/features/dns/denials.rs",
    "node/daemon/src/features/verdict/evidence.rs",
    "node/daemon/src/features/verdict/judge.rs",
    "node/daemon/src/features/verdict/regulars.rs",
    "node/daemon/src/features/verdict/remedy.rs",
    "node/daemon/src/features/verdict/served.rs",
    "node/daemon/src/features/verdict/service.rs",
    "node/daemon/src/features/verdict/site_test.rs",
    "node/daemon/src/features/verdict/status.rs",
    "node/daemon/src/reporting/supervision/core.rs",
    "node/traffic/src/access/acl",
    "node/traffic/src/balance/attempt.rs",
    "node/traffic/src/balance/binding.rs",
    "node/traffic/src/balance/choice",
    "node/traffic/src/health/datagrams.rs",
    "node/traffic/src/failures.rs",
    "node/traffic/src/hash.rs",
    "node/traffic/src/balance/pen",
    "node/traffic/src/balance/select",
    "node/daemon/src/operations/drain/consequences.rs",
    "node/daemon/src/operations/drill/verdict.rs",
    "node/daemon/src/types/health.rs",
    "node/daemon/src/features/health/core.rs",
    "node/daemon/src/features/health/peers.rs",
    "node/daemon/src/features/health/rotation.rs",
    "node/daemon/src/features/health/saved.rs",
    "node/daemon/src/features/health/service.rs",
    "node/traffic/src/health/pool/",
    "node/daemon/src/features/certificates/status.rs",
    "node/daemon/src/features/cluster/fitness/",
    "node/daemon/src/features/cluster/status.rs",
    "node/daemon/src/features/connections/watched.rs",
    "node/daemon/src/shared/view/",
    "node/daemon/src/operations/configuration/status.rs",
    "node/daemon/src/shared/saved_file.rs",
    "node/daemon/src/features/acme/core.rs",
    "node/daemon/src/features/acme/duty.rs",
    "node/daemon/src/features/acme/job.rs",
    "node/daemon/src/features/acme/ledger.rs",
    "node/daemon/src/features/acme/record.rs",
    "node/daemon/src/features/acme/schedule.rs",
    "node/daemon/src/features/acme/step.rs",
    "node/daemon/src/features/acme/wanted.rs",
    "node/daemon/src/features/dns/core.rs",
    "node/daemon/src/features/dns/failover.rs",
    "node/daemon/src/features/dns/pending.rs",
    "node/daemon/src/features/dns/schedule.rs",
    "node/daemon/src/features/dns/status.rs",
    "node/daemon/src/features/dns/uses.rs",
    "node/daemon/src/features/dns/validate.rs",
    "node/daemon/src/features/hooks/status.rs",
    "node/daemon/src/features/machines/status.rs",
    "node/daemon/src/features/local_files/comparison.rs",
    "node/daemon/src/features/probes/beacons.rs",
    "node/daemon/src/features/probes/core.rs",
    "node/daemon/src/features/probes/demand.rs",
    "node/daemon/src/features/probes/path/failure.rs",
    "node/daemon/src/features/probes/path/mod.rs",
    "node/daemon/src/features/probes/path/peer_probes.rs",
    "node/daemon/src/features/probes/path/retests.rs",
    "node/daemon/src/features/probes/path/usage.rs",
    "node/daemon/src/features/probes/path/verdict.rs",
    "node/daemon/src/features/probes/relay.rs",
    "node/daemon/src/features/probes/status.rs",
    "node/daemon/src/features/probes/survey.rs",
    "node/daemon/src/features/probes/target.rs",
    "node/daemon/src/features/probes/trace.rs",
    "node/daemon/src/features/spread/status.rs",
    "node/daemon/src/shared/ability.rs",
    "node/daemon/src/types/findings.rs",
    "node/daemon/src/reporting/status/incidents/",
    "node/daemon/src/reporting/status/listeners.rs",
    "node/daemon/src/reporting/status/local.rs",
    "node/daemon/src/reporting/status/services.rs",
    "node/daemon/src/reporting/status/summary.rs",
    "node/daemon/src/reporting/status/takeover.rs",
    "node/daemon/src/reporting/status/verdict.rs",
    "node/daemon/src/reporting/status/vips.rs",
    "node/daemon/src/features/forward/status.rs",
    "node/daemon/src/operations/switchover/checks.rs",
    "node/daemon/src/reporting/why/moves.rs",
    "node/traffic/src/health/checks",
    "node/traffic/src/health/event_limit.rs",
    "node/traffic/src/health/pool/",
    "node/traffic/src/health/protocol/",
    "node/traffic/src/health/verdict.rs",
    "node/cli/src/top/pane",
    "node/cli/src/top/state.rs",
    "node/cli/src/top/view.rs",
    "node/pen/src/environment",
    "node/pen/src/command",
    "node/pen/src/model",
    "node/pen/src/options",
    "node/pen/src/pages",
    "node/pen/src/penctl_refusals",
    "node/pen/src/service",
    "node/pen/src/words",
    "node/pen/src/write",
    "node/traffic/src/proxy/io/proxy_protocol/",
    "node/traffic/src/proxy/dsr/core",
    "node/traffic/src/proxy/dsr/table.rs",
    "node/traffic/src/proxy/tcp/relay/half.rs",
    "node/traffic/src/proxy/udp/quarantine.rs",
    "node/traffic/src/proxy/udp/table.rs",
    "node/traffic/src/http/",
    "node/traffic/src/http2/client/bursts.rs",
    "node/traffic/src/http2/client/heads.rs",
    "node/traffic/src/http2/client/mod.rs",
    "node/traffic/src/http2/client/stream.rs",
    "node/traffic/src/http2/floods.rs",
    "node/traffic/src/http2/frame.rs",
    "node/traffic/src/http2/head.rs",
    "node/traffic/src/http2/hpack/",
    "node/traffic/src/http2/server/",
    "node/traffic/src/http3/",
    "node/traffic/src/tls/client_hello.rs",
    "node/traffic/src/tls/expiry.rs",
    "node/traffic/src/tls/issued.rs",
    "node/traffic/src/tls/scratch.rs",
    "node/traffic/src/tls/session.rs",
    "node/traffic/src/tls/tickets.rs",
    "node/traffic/src/tls/wire.rs",
    "node/daemon/src/features/acme/core",
    "node/daemon/src/features/acme/job.rs",
    "node/daemon/src/features/acme/ledger.rs",
    "node/daemon/src/features/acme/record.rs",
    "node/daemon/src/features/acme/schedule.rs",
    "node/daemon/src/features/acme/status.rs",
    "node/daemon/src/features/acme/step.rs",
    "node/daemon/src/features/acme/wanted.rs",
    "node/daemon/src/reporting/alerts/core",
    "node/daemon/src/reporting/alerts/marks.rs",
    "node/daemon/src/reporting/alerts/tracker",
    "node/daemon/src/features/forward/ledger",
    "node/daemon/src/features/hooks/core",
    "node/daemon/src/features/hooks/message.rs",
    "node/daemon/src/reporting/page/logins.rs",
    "node/daemon/src/features/responses/window.rs",
    "node/daemon/src/reporting/stats/history.rs",
    "node/daemon/src/reporting/stats/nodes.rs",
    "node/daemon/src/reporting/stats/states.rs",
    "node/daemon/src/types/tally.rs",
    "node/daemon/src/reporting/stats/view.rs",
    "node/daemon/src/features/dns/failover.rs",
    "node/daemon/src/features/dns/validate.rs",
    "node/daemon/src/features/dns/schedule.rs",
    "node/daemon/src/shared/upgrade_protocol/predecessor_machine.rs",
    "node/daemon/src/shared/upgrade_protocol/successor_machine.rs",
    "node/daemon/src/shared/upgrade_protocol/message.rs",
];

/// The files that may search a message, because its sender has only text: another node or version, a server, or a library.
const TEXT_BOUNDARIES: &[&str] = &[
    "node/daemon/src/reporting/alerts/core.rs",
    "node/daemon/src/compat.rs",
    "node/cli/src/config/shared_files.rs",
    "node/traffic/src/health/protocol/",
    "node/traffic/src/tls/error.rs",
];

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate lies in the workspace").to_path_buf()
}

pub(crate) fn files(extension: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut folders = vec![root()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("readable folder").flatten() {
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();
            if path.is_dir() && name != "target" && (!name.starts_with('.') || name == ".ci") {
                folders.push(path);
            } else if name.ends_with(extension) {
                let shown = path.strip_prefix(root()).expect("below the root").display().to_string();
                found.push((shown, fs::read_to_string(&path).expect("text file")));
            }
        }
    }
    assert!(!found.is_empty(), "no *{extension} found: the test looks in the wrong place");
    found.sort();
    found
}

pub(crate) fn report(rule: &str, broken: &[String]) {
    assert!(broken.is_empty(), "{rule}:\n  {}", broken.join("\n  "));
}

/// The part of a line before a comment.
pub(crate) fn code(line: &str) -> &str {
    line.split("//").next().unwrap_or("")
}

pub(crate) fn is_test_file(path: &str) -> bool {
    // The replays of captures are a test module too.
    path.contains("/tests/")
        || path.contains("/captures/")
        || path.ends_with("/tests.rs")
        || path.ends_with("_tests.rs")
}

#[test]
fn unsafe_is_only_in_netlink_and_each_block_has_a_safety_comment() {
    let keyword = ["unsafe", " "].concat();
    let mut broken = Vec::new();
    for (path, text) in files(".rs") {
        let lines: Vec<&str> = text.lines().collect();
        for (at, line) in lines.iter().enumerate().filter(|(_, line)| code(line).contains(&keyword)) {
            if code(line).contains('"') {
                continue;
            }
            let above = &lines[at.saturating_sub(SAFETY_COMMENT_REACH)..=at];
            if !path.starts_with("netlink/") {
                broken.push(format!("{path}:{}: outside netlink", at + 1));
            } else if !above.iter().any(|line| line.contains("SAFETY:") || line.contains("# Safety")) {
                broken.push(format!("{path}:{}: no SAFETY comment", at + 1));
            }
        }
    }
    report("`unsafe` is rare, in one room, and explained", &broken);
}

#[test]
fn every_queue_is_bounded() {
    let banned = [
        ["unbounded", "_channel("].concat(),
        ["mpsc::", "channel::<"].concat(),
        ["futures::channel::mpsc::", "unbounded"].concat(),
    ];
    let mut broken = Vec::new();
    for (path, text) in files(".rs") {
        for (at, line) in text.lines().enumerate() {
            let unbounded = banned.iter().any(|word| code(line).contains(word.as_str()));
            if unbounded && !line.contains("tokio::sync::mpsc::channel::<") {
                broken.push(format!("{path}:{}: {}", at + 1, line.trim()));
            }
        }
    }
    report("unbounded queues are not allowed", &broken);
}

#[test]
fn pure_cores_see_neither_clock_nor_socket() {
    let banned = [
        "Instant::now",
        "SystemTime::now",
        "base::clock",
        "TcpStream",
        "UdpSocket",
        "std::fs",
        "tokio::",
        "thread::spawn",
    ];
    let sources = files(".rs");
    let is_gone = |prefix: &&&str| !sources.iter().any(|(path, _)| path.starts_with(**prefix));
    let mut broken: Vec<_> =
        PURE.iter().filter(is_gone).map(|prefix| format!("{prefix}: no such file")).collect();
    for (path, text) in sources {
        if !PURE.iter().any(|room| path.starts_with(room)) || is_test_file(&path) {
            continue;
        }
        for (at, line) in text.lines().enumerate() {
            if line.starts_with("mod tests") || line.contains("#[cfg(test)]") {
                break;
            }
            if banned.iter().any(|word| code(line).contains(word)) {
                broken.push(format!("{path}:{}: {}", at + 1, line.trim()));
            }
        }
    }
    report("a pure core takes `now` and inputs, and gives actions", &broken);
}

#[test]
fn only_boundaries_search_messages() {
    let messages = ["what", "why", "reason", "remedy", "error", "problem", "message", "to_string()"];
    let methods = ["contains", "starts_with", "ends_with", "strip_prefix", "split_once", "rsplit_once"];
    let searches: Vec<String> =
        messages.iter().flat_map(|message| methods.map(|method| format!("{message}.{method}("))).collect();
    let crates = ["node/daemon/src/", "node/cli/src/", "node/traffic/src/", "node/pen/src/"];
    let mut broken = Vec::new();
    for (path, text) in files(".rs") {
        let is_in = |prefixes: &[&str]| prefixes.iter().any(|prefix| path.starts_with(prefix));
        if !is_in(&crates) || is_in(TEXT_BOUNDARIES) || is_test_file(&path) {
            continue;
        }
        for (at, line) in text.lines().take_while(|line| !line.ends_with("mod tests {")).enumerate() {
            if searches.iter().any(|search| code(line).contains(search)) {
                broken.push(format!("{path}:{}: {}", at + 1, line.trim()));
            }
        }
    }
    report("code decides by typed values, and makes text last", &broken);
}

/// Whether the line has a version such as 0.4.0. An address has four parts.
fn names_a_release(line: &str) -> bool {
    let mut words = line.split(|letter: char| !letter.is_ascii_digit() && letter != '.');
    words.any(|word| {
        let parts: Vec<&str> = word.trim_end_matches('.').split('.').collect();
        matches!(parts[..], ["0", minor, "0"] if !minor.is_empty())
    })
}

#[test]
fn only_compat_and_the_readers_of_stored_data_mention_older_programs() {
    let phrases = [
        "older version",
        "older node",
        "older peer",
        "older program",
        "earlier versions",
        "released version",
        "feature level",
    ];
    let mut broken = Vec::new();
    for (path, text) in files(".rs") {
        let is_product = ["netlink/", "ha/", "node/"].iter().any(|folder| path.starts_with(folder));
        if !is_product || is_test_file(&path) || path.ends_with("/src/compat.rs") {
            continue;
        }
        for (at, line) in text.lines().take_while(|line| !line.ends_with("mod tests {")).enumerate() {
            let line = line.to_lowercase();
            let is_about_stored_data = line.contains("stored by 0.") || line.contains("written by 0.");
            let is_mention = names_a_release(&line) || phrases.iter().any(|phrase| line.contains(phrase));
            // `cygnet pen` repeats the messages of Pen, which name versions of Pen.
            if is_mention && !is_about_stored_data && !line.contains("pen 0.") {
                broken.push(format!("{path}:{}: {}", at + 1, line.trim()));
            }
        }
    }
    report(
        "the previous release belongs in compat.rs; a reader of stored data says \"stored by 0.x\"",
        &broken,
    );
}

#[test]
fn the_code_has_no_todo_markers() {
    let banned = ["todo", "unimplemented", "dbg"].map(|word| format!("{word}!("));
    let marks = [["FIX", "ME"].concat(), ["X", "XX:"].concat(), ["TO", "DO"].concat()];
    let mut broken = Vec::new();
    for (path, text) in files(".rs") {
        for (at, line) in text.lines().enumerate() {
            if banned.iter().chain(&marks).any(|word| line.contains(word.as_str())) {
                broken.push(format!("{path}:{}: {}", at + 1, line.trim()));
            }
        }
    }
    report("real, or not at all", &broken);
}

/// `make test` runs no examples in comments: the libraries would be built once more for them.
#[test]
fn blocks_in_comments_are_text_and_examples_are_tests() {
    let mut broken = Vec::new();
    for (path, text) in files(".rs") {
        let is_fence =
            |line: &str| ["/// ```", "//! ```"].iter().any(|fence| line.trim_start().starts_with(fence));
        let begins = text.lines().enumerate().filter(|(_, line)| is_fence(line)).step_by(2);
        let others = begins.filter(|(_, line)| !line.ends_with("```text"));
        broken.extend(others.map(|(at, line)| format!("{path}:{}: {}", at + 1, line.trim())));
    }
    report("what can run is a test, anything else is marked as text", &broken);
}

#[test]
fn files_named_in_the_architecture_exist() {
    let text = fs::read_to_string(root().join("ARCHITECTURE.md")).expect("ARCHITECTURE.md");
    let rooms = ["netlink/", "ha/", "node/", "cluster-tests/", "vagrant/", "scripts/", "docs/", "packaging/"];
    let broken: Vec<_> = text
        .split('`')
        .skip(1)
        .step_by(2)
        .filter(|name| rooms.iter().any(|room| name.starts_with(room)) && !name.contains(['*', '<', ' ']))
        .filter(|name| !root().join(name).exists())
        .map(str::to_owned)
        .collect();
    report("ARCHITECTURE.md names files that are not there", &broken);
}

#[test]
fn the_api_page_names_every_route() {
    let page = fs::read_to_string(root().join("docs/reference/api.md")).expect("docs/reference/api.md");
    let sources =
        files(".rs").into_iter().filter(|(path, _)| path.starts_with("node/daemon/") && !is_test_file(path));
    let routes: Vec<String> = sources
        .flat_map(|(_, text)| {
            let routes = text.split(".route(\"").skip(1).filter_map(|rest| rest.split('"').next());
            routes.map(str::to_owned).collect::<Vec<_>>()
        })
        .collect();
    assert!(routes.len() > 10, "routes are written in another way now: {routes:?}");
    let missing: Vec<_> = routes.into_iter().filter(|route| !page.contains(&format!("`{route}`"))).collect();
    report("docs/reference/api.md lacks routes", &missing);
}

#[test]
fn alerts_use_metrics_that_exist() {
    let read = |path: &str| fs::read_to_string(root().join(path)).expect(path);
    let (rules, page) = (read("packaging/prometheus/cygnet.rules.yml"), read("docs/reference/metrics.md"));
    let is_name = |c: char| c.is_ascii_lowercase() || c == '_';
    let names: BTreeSet<&str> =
        rules.split(|c: char| !is_name(c)).filter(|word| word.starts_with("cygnet_")).collect();
    assert!(names.len() > 4, "{names:?}");
    let missing = names.into_iter().filter(|name| !page.contains(&format!("`{name}`")));
    report("docs/reference/metrics.md lacks", &missing.map(str::to_owned).collect::<Vec<_>>());
}
