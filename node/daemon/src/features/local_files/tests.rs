use std::path::Path;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_traffic::file_digests::FileDigests;

use super::comparison::Comparison;
use super::inventory::{GROUPS_MAX, groups};
use super::status::move_warning;
use crate::reporting::status::Status;
use crate::tests::fake::facts;
use crate::types::findings::Verdict;
use crate::types::local_files::LocalFilesReport;
use crate::types::report::NodeReport;

const SITE: &str = "[[site]]
names = ['staff.test']
http = { basic_auth = '/f/users', pages = { 503 = '/f/page' } }
rule = [{ clients = ['file:/f/banned'], respond = 403 }]
tls = { certificate = '/f/own', client_authorities_directory = '/f/trust', client_authorities = '/f/ca', client_revocations = '/f/crl' }
server = [{ name = 's', address = '10.1.0.1:443', tls = { authorities = '/f/servers' } }]
";

/// A node at version 1, on which only the file `changed` has a digest.
fn node(config: &str, changed: &str) -> Comparison {
    let mut digests = FileDigests::default();
    digests.add(Path::new(changed), [1; 32]);
    let config = cygnet_config::parse_cluster(config, "c").unwrap();
    let mut comparison = Comparison::default();
    comparison.set_own(1, groups(&config, &digests), Duration::from_secs(5));
    comparison
}

fn report(mut node: Comparison) -> NodeReport {
    NodeReport { config_version: 1, local_files: node.compare(Time::ZERO, 1, []), ..NodeReport::default() }
}

fn compare(node: &mut Comparison, seconds: u64, other: &NodeReport) -> LocalFilesReport {
    node.compare(Time::ZERO + Duration::from_secs(seconds), 1, [("lb1", other)])
}

/// The status of lb1, a minute after a file has changed on lb2.
fn status_after_change(config: &str, file: &str) -> Status {
    let lb1 = report(node(config, "/none"));
    assert!(lb1.local_files.digests.len() <= GROUPS_MAX);
    let mut lb2 = node(config, file);
    compare(&mut lb2, 0, &lb1);
    let mut facts = facts();
    facts.members[1].report.as_mut().unwrap().local_files = compare(&mut lb2, 60, &lb1);
    Status::of(facts)
}

#[test]
fn each_kind_of_file_is_named_with_its_remedy() {
    for file in ["/f/users", "/f/banned", "/f/ca", "/f/crl", "/f/servers", "/f/page"] {
        let status = status_after_change(SITE, file);
        assert_eq!(status.verdict, if file == "/f/page" { Verdict::Ok } else { Verdict::Degraded });
        assert!(status.summary.ends_with("files differ"), "{}", status.summary);
        assert_eq!(status.reasons[0].what, format!("{file} differs between lb1 and lb2"));
        assert!(status.reasons[0].remedy.contains(&format!("\"shared:{file}\"")));
    }
    assert!(status_after_change(SITE, "/f/trust/1a2b3c4.0").reasons[0].what.starts_with("/f/trust differs"));
    assert!(status_after_change(SITE, "/f/own").summary.ends_with("in sync"));
}

#[test]
fn a_difference_counts_once_it_lasts_and_until_the_digests_are_equal() {
    let mut lb2 = node(SITE, "/f/users");
    let same = report(node(SITE, "/f/users"));
    let other = report(node(SITE, "/none"));
    let released = NodeReport { config_version: 1, ..NodeReport::default() };
    let ahead = NodeReport { config_version: 2, ..other.clone() };
    for (seconds, lb1, expected) in [
        (0, &released, 0),
        (20, &ahead, 0),
        (40, &other, 0),
        (46, &other, 0),
        (50, &other, 1),
        (51, &ahead, 1),
        (52, &same, 0),
        (53, &other, 0),
    ] {
        assert_eq!(compare(&mut lb2, seconds, lb1).differences.len(), expected, "at {seconds} s");
    }
    assert!(lb2.compare(Time::ZERO + Duration::from_secs(99), 2, []).is_empty());
}

#[test]
fn the_last_of_many_files_is_compared_too() {
    let site = |n| {
        format!("[[site]]\nnames = ['s{n}.test']\nservers = ['10.1.0.1:80']\nhttp.basic_auth = '/f/{n}'\n")
    };
    let status = status_after_change(&(100..300).map(site).collect::<String>(), "/f/299");
    assert!(status.reasons[0].what.starts_with("/f/296, or some of 3 files"), "{:?}", status.reasons);
}

#[test]
fn a_move_to_a_node_with_other_files_gets_a_warning() {
    let facts = status_after_change(SITE, "/f/users").facts;
    assert!(move_warning(&facts, "lb2").unwrap().starts_with("/f/users differs between lb1 and lb2"));
    assert_eq!(move_warning(&facts, "lb3"), None);
}
