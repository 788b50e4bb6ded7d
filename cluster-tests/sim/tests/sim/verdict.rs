//! The production judge on synthetic traces. The counts of its faults must not grow (docs/develop/simulator.md).

mod traces;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_daemon::features::verdict::service::{Duty, Round, ServiceJudge};
use cygnet_daemon::features::verdict::site_test::SiteTest;
use cygnet_daemon::types::findings::Verdict;
use cygnet_daemon::types::verdict::Level;
use cygnet_ha::vip::ranking::fitness::Elsewhere;
use cygnet_traffic::health::site_test::SiteTestResult;
use cygnet_traffic::plan::Sample;

use self::traces::{Case, Event, Extent, Line, Profile, START};

const FIRST_SEED: u64 = 2;

/// The verdicts of a run, each with its first second.
type Changes = Vec<(u64, Verdict)>;

fn round(lines: &[Line]) -> Round {
    let server = |name: &str| ((name.to_owned(), String::new()), Vec::new());
    let mut round = Round { clients: Vec::new(), servers: vec![server("a"), server("b")] };
    for line in lines {
        let sample = Sample::new(line.client, line.result);
        sample.add_to(&mut round.clients);
        if let Some(server) = line.server {
            sample.add_to(&mut round.servers[server].1);
        }
    }
    round
}

fn judge(case: Case, trace: &[Vec<Line>]) -> Changes {
    let mut judge = ServiceJudge::default();
    let mut test = SiteTest::new(0, false);
    let mut changes = vec![(0, Verdict::Ok)];
    for (second, lines) in (0..).zip(trace) {
        let now = Time::ZERO + Duration::from_secs(second);
        let round = round(lines);
        if !lines.is_empty() {
            test.on_clients(round.clients.iter().any(Sample::has_failure));
        }
        judge.step(now, Duty::Serving, round);
        if case.profile.is_site() && test.due(now).is_some() {
            test.begin(now);
            let result =
                if case.fails_test(second) { SiteTestResult::Doubtful } else { SiteTestResult::Passed };
            if test.record(result(String::new())) {
                test.compare(Elsewhere::Fails);
            }
            judge.record_test(now, test.fails());
        }
        let verdict = match judge.level() {
            Level::Ok => Verdict::Ok,
            Level::Degraded | Level::NoneServed => Verdict::Degraded,
            Level::Down => Verdict::Down,
        };
        if changes.last().unwrap().1 != verdict {
            changes.push((second, verdict));
        }
    }
    changes
}

/// The verdicts that may stand during the event. They were fixed before any rule was tried.
fn acceptable(Case { profile, event, .. }: Case) -> RangeInclusive<Verdict> {
    // One address looks like one browser tab, and a few new visitors look like scanners.
    let has_few_clients =
        matches!(profile, Profile::Nat | Profile::OneApp | Profile::Database | Profile::Quiet);
    match event.extent() {
        Extent::Total if !has_few_clients && !event.ends_in_silence() => Verdict::Down..=Verdict::Down,
        Extent::Total | Extent::Most => Verdict::Degraded..=Verdict::Down,
        Extent::Half => Verdict::Degraded..=Verdict::Degraded,
        Extent::Minor
            if profile != Profile::Busy || !matches!(event, Event::OneTab | Event::FiveScanners) =>
        {
            Verdict::Ok..=Verdict::Degraded
        }
        Extent::Minor | Extent::Harmless => Verdict::Ok..=Verdict::Ok,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Missed,
    NotDown,
    FalseDown,
    FalseDegraded,
    /// The verdict worsens again after it has improved.
    Flaps,
    FalseAllClear,
    /// The trace ends under an alarm.
    Stuck,
}

#[derive(Default)]
struct Results {
    runs: usize,
    faults: BTreeMap<Fault, Vec<Case>>,
    /// The seconds that each outage has taken to reach these.
    alarm: Vec<u64>,
    down: Vec<u64>,
    all_clear: Vec<u64>,
}

impl Results {
    fn of(events: &[Event]) -> Self {
        let mut results = Self::default();
        for &event in events {
            for profile in Profile::ALL.into_iter().filter(|profile| event.applies_to(*profile)) {
                for (has_monitor, has_scanners) in
                    [(false, false), (false, true), (true, false), (true, true)]
                {
                    let seed = FIRST_SEED + u64::from(has_monitor != has_scanners);
                    let case = Case { profile, event, has_monitor, has_scanners, seed };
                    results.add(case, &judge(case, &case.trace()));
                }
            }
        }
        results
    }

    fn add(&mut self, case: Case, changes: &Changes) {
        let (best, worst) = acceptable(case).into_inner();
        let end = case.profile.end();
        let (before, rest) = changes.split_at(changes.partition_point(|(time, _)| *time < START));
        let during = rest.iter().copied().take_while(|(time, _)| *time < end + 20);
        let during: Changes = [(START, before.last().unwrap().1)].into_iter().chain(during).collect();
        let reaches =
            |least| during.iter().find(|(_, verdict)| *verdict >= least).map(|(time, _)| time - START);
        let has = |part: &[(u64, Verdict)], verdict| part.iter().any(|it| it.1 == verdict);
        let rises: Vec<bool> = changes.windows(2).map(|pair| pair[1].1 > pair[0].1).collect();
        let (last_change, last) = *changes.last().unwrap();

        let is_outage = best > Verdict::Ok;
        let alarm = reaches(Verdict::Degraded).filter(|time| is_outage && *time <= case.profile.deadline());
        let is_false_down = has(if worst == Verdict::Down { before } else { changes }, Verdict::Down);
        let is_false_degraded = has(if worst == Verdict::Ok { changes } else { before }, Verdict::Degraded);
        let clears_early = during[1..].iter().any(|(time, verdict)| *verdict == Verdict::Ok && *time < end);
        let faults = [
            (Fault::Missed, is_outage && alarm.is_none()),
            (Fault::NotDown, alarm.is_some() && best == Verdict::Down && reaches(Verdict::Down).is_none()),
            (Fault::FalseDown, is_false_down),
            (Fault::FalseDegraded, is_false_degraded && !is_false_down),
            (Fault::Flaps, rises.windows(2).any(|pair| pair == [false, true])),
            (Fault::FalseAllClear, is_outage && clears_early),
            (Fault::Stuck, last != Verdict::Ok),
        ];
        self.runs += 1;
        for (fault, _) in faults.into_iter().filter(|(_, applies)| *applies) {
            self.faults.entry(fault).or_default().push(case);
        }
        if let Some(alarm) = alarm {
            self.alarm.push(alarm);
            self.down.extend(reaches(Verdict::Down));
            self.all_clear.extend(last_change.checked_sub(end).filter(|_| last == Verdict::Ok));
        }
    }

    /// `faults_max` lacks the faults that must not occur. `medians_max` are those of the alarm, `DOWN` and the all-clear.
    fn assert_within(mut self, faults_max: &[(Fault, usize)], medians_max: [u64; 3]) {
        let medians = [&mut self.alarm, &mut self.down, &mut self.all_clear].map(|times| {
            times.sort_unstable();
            times[times.len() / 2]
        });
        println!("{} runs, medians {medians:?} s", self.runs);
        for (fault, cases) in &self.faults {
            let names: Vec<_> = cases.iter().map(|case| (case.event, case.profile)).collect();
            println!("{fault:?} {}: {names:?}", cases.len());
        }
        for (fault, cases) in &self.faults {
            let most = faults_max.iter().find(|(known, _)| known == fault).map_or(0, |(_, most)| *most);
            assert!(cases.len() <= most, "{fault:?}: more than {most}");
        }
        assert!(medians.iter().zip(medians_max).all(|(median, most)| *median <= most), "{medians:?}");
    }
}

#[test]
fn the_judge_meets_its_figures_on_the_held_out_events() {
    let faults_max =
        [(Fault::Missed, 6), (Fault::FalseDown, 2), (Fault::FalseDegraded, 6), (Fault::Flaps, 2)];
    Results::of(&Event::HELD_OUT).assert_within(&faults_max, [22, 35, 66]);
}

#[test]
fn the_judge_meets_its_figures_on_the_events_that_it_was_tuned_on() {
    let faults_max = [(Fault::Missed, 9), (Fault::FalseDegraded, 15), (Fault::Flaps, 3), (Fault::Stuck, 3)];
    Results::of(&Event::TUNED).assert_within(&faults_max, [15, 30, 65]);
}
