//! The exact JSON of each response, because programs depend on it. A new field changes these texts; renaming or
//! removing one requires a new schema.

use cygnet_config::diff::{Change, ChangeKind, ChangeSize, FieldChange};
use cygnet_config::finding::{Cause, Finding};
use cygnet_ha::vip::Role;
use cygnet_traffic::health::Health;
use serde::Serialize;
use serde_json::{Value, json};

use super::fake::{facts, vip};
use crate::base::api::types::{Admin, ApiError, ErrorCode, Reply};
use crate::reporting::status::Status;
use crate::types::clients::Clients;
use crate::types::configuration::{
    Applied, ConfigDiff, ConfigEntry, ConfigHistory, ConfigVersion, Confirmation, NodeApplied,
};
use crate::types::report::{NodeReport, REPORT_BYTES_MAX};
use crate::types::servers::{ServerList, ServerView, SetServer};

fn shape(body: impl Serialize) -> Value {
    serde_json::to_value(Reply::new(body)).unwrap()
}

#[test]
fn the_json_of_a_vip_is_stable() {
    let expected = json!({
        "name": "www", "address": "192.0.2.100", "addresses": ["192.0.2.100"], "interface": "eth0", "protocol": "vrrp3", "mode": "hold", "id": 51,
        "role": "active", "reason": "no other speaker", "role_age_ms": 62000, "priority": 150, "holder": "10.0.0.1",
        "holder_priority": 150, "holder_heard_ms": null, "rivals": [], "address_present": true, "adverts_heard": 4,
        "adverts_sent": 62, "discarded": [["checksum", 2]],
        "wire": {"holder_since_ms": null, "interval_us": null, "jitter_us": null, "longest_us": null, "missed": 0,
                 "answers": [], "anomalies": [], "segment": []},
        "moved": {"left": null, "sends_on": null, "rules": [], "under_way": false}
    });
    assert_eq!(serde_json::to_value(vip()).unwrap(), expected);
}

#[test]
fn the_json_of_the_status_is_stable() {
    let mut facts = facts();
    facts.vips.clear();
    facts.quorum.reached = false;
    let expected = json!({
        "schema": 2,
        "verdict": "DEGRADED",
        "summary": "active=none standby=lb1(ready),lb2(ready) quorum=2/2 config=v41 in sync",
        "reasons": [{
            "verdict": "DEGRADED",
            "what": "the voters have no leader yet: 2 of 2 voters connected, 2 needed; traffic needs no quorum, changes wait",
            "remedy": "wait a second; if it stays so, see `cygnet events`"
        }],
        "conditions": [{
            "kind": "no-quorum", "subject": "cluster", "verdict": "DEGRADED",
            "what": "the voters have no leader yet: 2 of 2 voters connected, 2 needed; traffic needs no quorum, changes wait",
            "remedy": "wait a second; if it stays so, see `cygnet events`"
        }],
        "incidents": [{
            "verdict": "DEGRADED", "kind": "no-quorum", "subjects": ["cluster"], "title": "the cluster has no quorum",
            "details": ["the voters have no leader yet: 2 of 2 voters connected, 2 needed; traffic needs no quorum, changes wait"],
            "remedy": "wait a second; if it stays so, see `cygnet events`", "services_down": [], "services_degraded": []
        }],
        "node": "lb1", "cluster": "demo", "program": "0.1.0", "uptime_ms": 3723000,
        "ready": true, "ready_reason": "all listeners are up", "insecure": false,
        "config": {"running": 41, "committed": 41, "problem": null, "confirmation": null},
        "quorum": {"reached": false, "connected": 2, "voters": 2, "needed": 2, "leader": "lb1", "stopped": null, "term": 3},
        "members": [
            {"id": 1, "name": "lb1", "address": "10.0.0.1:7300", "witness": false, "here": true, "connected": true,
             "heard_age_ms": null, "report": null, "report_age_ms": null},
            {"id": 2, "name": "lb2", "address": "10.0.0.2:7300", "witness": false, "here": false, "connected": true,
             "heard_age_ms": 120,
             "report": {"ready": true, "ready_reason": "all listeners are up", "config_version": 41,
                        "roles": {"www": "standby"}, "connections": 0, "servers_usable": 2, "unix_ms": 0, "moves": []},
             "report_age_ms": 300}
        ],
        "vips": [],
        "services": [{
            "name": "web", "listen": ["192.0.2.100:80"], "listen_problems": [], "connections": 12, "total": 3456,
            "waiting": 0, "failed": 1, "servers": 2, "servers_usable": 2, "servers_drained": 0, "servers_failed": [],
            "servers_enough": 2, "vips": ["www"],
            "evidence": {"summary": "14 of 14 clients served", "clients": 14, "served": 14}
        }],
        "soft": {"clients": 7, "clients_max": 65536, "evicted": 0, "busy": 0, "queued": 0, "queued_max": 4096, "dropped": 0}
    });
    let status = Status::of(facts);
    assert_eq!(shape(&status), expected);
    let back: Reply<Status> = serde_json::from_value(expected).unwrap();
    assert_eq!(back.body, status);
}

#[test]
fn the_json_of_errors_is_stable() {
    let error = ApiError::new(ErrorCode::NoQuorum, "1 of 2", "start lb2");
    assert_eq!(
        shape(error),
        json!({"schema": 2, "error": "1 of 2", "remedy": "start lb2", "code": "no_quorum"})
    );
    let problems = cygnet_config::parse_cluster("x = 1", "c.toml").unwrap_err();
    assert_eq!(
        shape(ApiError::invalid(problems)),
        json!({
            "schema": 2, "error": "the configuration has a problem", "remedy": "", "code": "invalid",
            "problems": [{"file": "c.toml", "line": 1, "column": 1, "key": "x", "what": "unknown key",
                          "remedy": "known here: vip, service, site, acl, defaults, dns, hook, acme, page"}]
        })
    );
}

#[test]
fn the_json_of_configuration_responses_is_stable() {
    let entry = ConfigEntry {
        version: 2,
        author: "a".into(),
        unix_ms: 5,
        comment: "why".into(),
        change: None,
        files: Vec::new(),
    };
    assert_eq!(
        shape(ConfigVersion { entry, text: "# t".into() }),
        json!({"schema": 2, "version": 2, "author": "a", "unix_ms": 5, "comment": "why", "text": "# t"})
    );
    let field = FieldChange { field: "id".into(), before: Some("1".into()), after: None };
    let change = Change { object: "vip www".into(), kind: ChangeKind::Changed, fields: vec![field] };
    assert_eq!(
        shape(ConfigDiff {
            version: 2,
            changed: true,
            changes: vec![change],
            findings: vec![Finding::general(Cause::PortInUse, "why", "how").about("80").on("lb2")],
            ..ConfigDiff::default()
        }),
        json!({"schema": 2, "version": 2, "changed": true, "changes": [
            {"object": "vip www", "kind": "changed", "fields": [{"field": "id", "before": "1", "after": null}]}],
            "findings": [{"kind": "harm", "cause": "port-in-use", "subject": "80", "node": "lb2",
                          "file": "", "line": 0, "column": 0, "key": "", "what": "why", "remedy": "how"}],
            "excessive": []})
    );
    let node = NodeApplied { node: "lb2".into(), version: Some(3), age_ms: Some(8), connected: true };
    assert_eq!(
        shape(Applied {
            notes: Vec::new(),
            findings: Vec::new(),
            version: 3,
            changed: true,
            nodes: vec![node],
            unreached: vec!["lb3".into()],
            confirmation: Some(Confirmation { version: 3, back_to: 2, left_ms: 9 })
        }),
        json!({"schema": 2, "version": 3, "changed": true, "findings": [],
               "nodes": [{"node": "lb2", "version": 3, "age_ms": 8, "connected": true}], "unasked": ["lb3"],
               "confirmation": {"version": 3, "back_to": 2, "left_ms": 9}})
    );
    let change = Some(ChangeSize { added: 1, changed: 2, removed: 3 });
    let entry = ConfigEntry { change, ..ConfigEntry::default() };
    assert_eq!(
        shape(ConfigHistory { versions: vec![entry], confirmation: None }),
        json!({"schema": 2, "confirmation": null, "versions": [{"version": 0, "author": "", "unix_ms": 0, "comment": "",
               "change": {"added": 1, "changed": 2, "removed": 3}}]})
    );
}

#[test]
fn the_json_of_server_and_client_responses_is_stable() {
    let server = ServerView {
        agent: None,
        idle: false,
        service: "web".into(),
        name: "s1".into(),
        address: "[2001:db8::1]:80".parse().unwrap(),
        same_port: false,
        host: None,
        target: None,
        weight: 1,
        max: 0,
        admin: Admin::Drain,
        starting: None,
        waiting: 3,
        blacklisted_ms: None,
        source: None,
        source_problem: Some("no route".into()),
        is_unresolved: false,
        connections: 1,
        total: 2,
        failed: 3,
        responses_5xx: 0,
        to_server: 4,
        to_client: 5,
        check: None,
        silence: None,
        connect_check_age_ms: None,
        last_result: None,
        health: Health::Drained,
        backup: false,
        deposed: false,
        ejected: None,
        machine: None,
    };
    assert_eq!(
        shape(ServerList { servers: vec![server] }),
        json!({"schema": 2, "servers": [{
            "service": "web", "name": "s1", "address": "[2001:db8::1]:80", "weight": 1, "max": 0, "admin": "drain",
            "waiting": 3, "blacklisted_ms": null, "source": null, "source_problem": "no route", "connections": 1, "total": 2,
            "failed": 3, "to_server": 4, "to_client": 5, "health": "drained"}]})
    );
    let change = json!({"service": "web", "server": "s1", "admin": "ready", "author": "a"});
    let parsed: SetServer = serde_json::from_value(change.clone()).unwrap();
    assert_eq!(serde_json::to_value(parsed).unwrap(), change);
    assert_eq!(
        shape(Clients { clients: Vec::new(), next: Some("x".into()), total: 9 }),
        json!({"schema": 2, "clients": [], "next": "x", "total": 9})
    );
}

#[test]
fn a_report_of_an_older_or_newer_node_is_decoded() {
    let newer = json!({"ready": true, "ready_reason": "", "config_version": 1, "roles": {}, "mood": "good"});
    assert!(NodeReport::decode(newer.to_string().as_bytes()).is_some());
    assert_eq!(NodeReport::decode(b"{}"), None);
    assert_eq!(NodeReport::decode(&[b' '; REPORT_BYTES_MAX + 1]), None);
}

#[test]
fn a_report_stays_within_its_limit() {
    let mut report = NodeReport { ready: true, config_version: 7, ..NodeReport::default() };
    report.roles.insert("www".into(), Role::Active);
    assert_eq!(NodeReport::decode(&report.encode()), Some(report.clone()));
    report.roles.extend((0..255).map(|n| (format!("{n:0>63}"), Role::Standby)));
    let short = NodeReport::decode(&report.encode()).unwrap();
    assert_eq!((short.ready, short.config_version, short.roles.len()), (true, 7, 0));
    assert_eq!(short.ready_reason, "too many virtual addresses for a report of their roles");
}
