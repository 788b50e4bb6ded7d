//! Sends the tests of sites that are due, and has the other nodes repeat those that do not pass.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cygnet_ha::vip::Role;
use cygnet_ha::vip::ranking::fitness::Elsewhere;
use cygnet_traffic::health::site_test::{self, SiteTestResult, TestRequest};
use cygnet_traffic::plan::ServicePlan;
use futures_util::future::join_all;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::records::TESTED_SITES_MAX;
use super::site_test::SiteTest;
use super::{Handles, SiteResult, Verdicts};
use crate::shared::peer::Peers;
use crate::shared::peer::comparison::{TestKind, compare};
use crate::types::facts::Presence;

/// Maximum number of tests in progress.
const RUNNING_MAX: usize = TESTED_SITES_MAX;
const PEER_TIMEOUT: Duration = site_test::TIMEOUT.saturating_add(Duration::from_secs(1));
/// Long enough for two tests that hang.
const RETEST_TIMEOUT: Duration = site_test::TIMEOUT.saturating_mul(3);
/// How often a node that starts looks whether it can test.
const START_INTERVAL: Duration = Duration::from_millis(100);

type Test = (Arc<ServicePlan>, TestRequest);

/// Runs until it is dropped.
pub(super) async fn run(handles: &Handles) {
    let Handles { verdicts, peers, .. } = handles;
    while verdicts.is_awaited() && !can_test(handles) {
        sleep(START_INTERVAL).await;
    }
    let mut sampled = verdicts.sampled.subscribe();
    sampled.mark_changed();
    let mut batches = JoinSet::new();
    let mut running = 0;
    // Clients may cause further tests all the time, which a start must not wait for.
    let first = undecided(verdicts);
    loop {
        tokio::select! {
            _ = sampled.changed() => {
                let tests = take_due(verdicts, RUNNING_MAX - running);
                if !tests.is_empty() {
                    running += tests.len();
                    batches.spawn(run_batch(Arc::clone(verdicts), Arc::clone(peers), tests));
                }
            }
            Some(Ok(count)) = batches.join_next() => running -= count,
        }
        publish(verdicts);
        if verdicts.is_awaited() && undecided(verdicts).iter().all(|site| !first.contains(site)) {
            verdicts.is_awaited.store(false, Ordering::SeqCst);
        }
    }
}

/// Whether the servers have their first results, and another node is connected or no longer expected.
fn can_test(handles: &Handles) -> bool {
    let view = handles.verdicts.node.view();
    let has = |presence| view.balancers().any(|peer| peer.presence == presence);
    (has(Presence::Connected) || !has(Presence::Awaited)) && handles.health.awaited().is_empty()
}

/// The sites of which it is still open whether another node serves them better.
fn undecided(verdicts: &Verdicts) -> Vec<String> {
    // A failure that no other node has repeated may be this node's alone. That matters while it could take an address.
    let needs_peer = verdicts.node.view().balancers().next().is_some()
        && verdicts.node.vip_views().iter().all(|view| view.role != Role::Active);
    let records = verdicts.records.lock();
    let open =
        records.iter().filter(|(_, it)| it.test.as_ref().is_some_and(|test| test.is_undecided(needs_peer)));
    open.map(|(name, _)| name.clone()).collect()
}

/// Begins the tests that have waited longest, so that many failing sites cannot hide another one.
fn take_due(verdicts: &Verdicts, count: usize) -> Vec<Test> {
    let now = verdicts.now();
    let mut records = verdicts.records.lock();
    let plan = records.plan();
    let due =
        records.iter().filter_map(|(name, it)| Some((it.test.as_ref()?.due(now)?, plan.service(name)?)));
    let mut due: Vec<_> = due.collect();
    due.sort_by_key(|(began, _)| *began);
    let begin = |(_, site): (_, &Arc<ServicePlan>)| {
        let request = TestRequest::of(site)?;
        records.of(site).test.as_mut()?.begin(now);
        Some((Arc::clone(site), request))
    };
    due.into_iter().take(count).filter_map(begin).collect()
}

/// Returns the number of the tests.
async fn run_batch(verdicts: Arc<Verdicts>, peers: Arc<Peers>, tests: Vec<Test>) -> usize {
    let run_one = async |test: &Test| {
        let result = send(&verdicts, test).await;
        update(&verdicts, test, |it| it.record(result)) == Some(true)
    };
    let goes_on = join_all(tests.iter().map(run_one)).await;
    let open: Vec<&Test> =
        tests.iter().zip(goes_on).filter_map(|(test, is_open)| is_open.then_some(test)).collect();
    if open.is_empty() {
        return tests.len();
    }
    let names = open.iter().map(|(site, _)| site.name.to_string()).collect();
    let responses = compare(&peers, TestKind::Site, names, PEER_TIMEOUT).await;
    for test in open {
        let elsewhere =
            Elsewhere::of(responses.iter().map(|it| it.passed.iter().any(|name| **name == *test.0.name)));
        update(&verdicts, test, |it| it.compare(elsewhere));
    }
    tests.len()
}

async fn send(verdicts: &Verdicts, (site, request): &Test) -> SiteTestResult {
    let now = verdicts.traffic.as_ref().map(|traffic| traffic.workers.now()).unwrap_or_default();
    site_test::send(site, request, now).await
}

/// `None` if the site or its test has been replaced meanwhile.
fn update<T>(
    verdicts: &Verdicts,
    (site, request): &Test,
    change: impl FnOnce(&mut SiteTest) -> T,
) -> Option<T> {
    let mut records = verdicts.records.lock();
    let plan = records.plan();
    let site = plan.version_of(site).or(plan.service(&site.name))?;
    records.of(site).update_test(request.id(), verdicts.now(), change)
}

fn publish(verdicts: &Verdicts) {
    let records = verdicts.records.lock();
    let plan = records.plan();
    let mut results = BTreeMap::new();
    for (name, record) in records.iter() {
        let Some((test, state)) = record.test.as_ref().and_then(|test| Some((test, test.state()?))) else {
            continue;
        };
        let failure = plan.service(name).and_then(|site| record.failing_test(site));
        let local_failure =
            failure.filter(|_| test.has_local_failure()).map(|failure| match test.fails_only_here() {
                true => format!("the test fails only on this node ({failure})"),
                false => format!("the test failed on this node before it failed on the others ({failure})"),
            });
        results.insert(name.clone(), SiteResult { state, local_failure });
    }
    // The lock keeps two callers from publishing out of order.
    verdicts.results.send_if_modified(|known| std::mem::replace(known, results) != *known);
}

/// Tests these sites for another node, and returns those that pass.
pub(crate) async fn passing(verdicts: &Verdicts, names: Vec<String>) -> Vec<String> {
    let plan = verdicts.plan();
    // The response may bring this node an address, with all its other sites.
    if verdicts.node.vip_views().iter().any(|view| view.role == Role::Standby) {
        let mut records = verdicts.records.lock();
        for site in records
            .expected_sites(&plan)
            .into_iter()
            .filter(|site| !names.iter().any(|it| **it == *site.name))
        {
            records.of(site).test.iter_mut().for_each(SiteTest::refresh);
        }
    }
    run_for_comparison(verdicts, names).await
}

/// Returns the sites that pass.
async fn run_for_comparison(verdicts: &Verdicts, names: Vec<String>) -> Vec<String> {
    let plan = verdicts.plan();
    let passes = async |name: String| {
        let site = plan.service(&name)?;
        let test = (Arc::clone(site), TestRequest::of(site)?);
        let result = send(verdicts, &test).await;
        update(verdicts, &test, |it| it.record_for_comparison(&result));
        matches!(result, SiteTestResult::Passed(_)).then_some(name)
    };
    join_all(names.into_iter().take(RUNNING_MAX).map(passes)).await.into_iter().flatten().collect()
}

/// Has the other nodes test the most used sites. Returns each node with each site that passes here, but not there.
pub(crate) async fn failing_elsewhere(verdicts: &Verdicts, peers: &Arc<Peers>) -> Vec<(String, String)> {
    let plan = verdicts.plan();
    let sites = verdicts.records.lock().expected_sites(&plan);
    let names: Vec<String> = sites.iter().map(|site| site.name.to_string()).collect();
    if names.is_empty() {
        return Vec::new();
    }
    let mut failing = Vec::new();
    for response in compare(peers, TestKind::Site, names.clone(), PEER_TIMEOUT).await {
        let sites = names.iter().filter(|site| !response.passed.contains(site));
        failing.extend(sites.map(|site| (response.node.clone(), site.clone())));
    }
    // Only these are tested here, so that a site that hangs on this node does not delay its rescue.
    let suspects: BTreeSet<String> = failing.iter().map(|(_, site)| site.clone()).collect();
    let passed = run_for_comparison(verdicts, Vec::from_iter(suspects)).await;
    failing.retain(|(_, site)| passed.contains(site));
    failing
}

/// Has the most used sites tested anew. With `waits`, returns once the ranking knows of those that fail only here.
pub(crate) async fn retest(verdicts: &Verdicts, waits: bool) {
    let plan = verdicts.plan();
    let sites = verdicts.records.lock().expected_sites(&plan);
    for site in &sites {
        verdicts.records.lock().of(site).test.iter_mut().for_each(SiteTest::expire);
    }
    publish(verdicts);
    if !waits {
        return;
    }
    let is_open = |site: &&Arc<ServicePlan>| {
        let records = verdicts.records.lock();
        records.get(&site.name).and_then(|it| it.test.as_ref()).is_some_and(|test| test.is_undecided(false))
    };
    let mut sampled = verdicts.sampled.subscribe();
    let decided = async { while sites.iter().any(is_open) && sampled.changed().await.is_ok() {} };
    let _ = timeout(RETEST_TIMEOUT, decided).await;
}
