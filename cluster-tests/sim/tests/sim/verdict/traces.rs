//! Synthetic traffic of eight kinds of service, with outages and harmless events. The labels are model-labelled.

use std::net::IpAddr;

use cygnet_sim::random::Random;
use cygnet_traffic::outcome::{ClientResult, FailureCause, Outcome};

/// The seconds of ordinary traffic before the event.
pub(super) const START: u64 = 600;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Profile {
    /// A public site with a visitor each second.
    Busy,
    /// A site with eight users.
    Office,
    /// A public site with a visitor each minute.
    Quiet,
    /// The office behind one address.
    Nat,
    OneApp,
    TwoApps,
    /// One application with a pool of connections.
    Database,
    Dns,
}

/// These have a test.
const SITES: &[Profile] = &[Profile::Busy, Profile::Office, Profile::Quiet, Profile::Nat];
const HTTP: &[Profile] =
    &[Profile::Busy, Profile::Office, Profile::Quiet, Profile::Nat, Profile::OneApp, Profile::TwoApps];

impl Profile {
    pub(super) const ALL: [Self; 8] = [
        Self::Busy,
        Self::Office,
        Self::Quiet,
        Self::Nat,
        Self::OneApp,
        Self::TwoApps,
        Self::Database,
        Self::Dns,
    ];

    pub(super) fn is_site(self) -> bool {
        SITES.contains(&self)
    }

    /// The second in which the event ends.
    pub(super) fn end(self) -> u64 {
        START + if self == Self::Quiet { 900 } else { 420 }
    }

    /// An outage that has raised no alarm after this many seconds is missed.
    pub(super) fn deadline(self) -> u64 {
        if self == Self::Quiet { 600 } else { 120 }
    }

    fn error(self) -> FailureCause {
        if HTTP.contains(&self) {
            FailureCause::Status(500)
        } else {
            FailureCause::Outcome(Outcome::NoResponse)
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    All500,
    AllHang,
    All404,
    All403,
    AllBanned,
    AllHandshakes,
    /// The clients give up after a while.
    ErrorsThenSilence,
    HangThenSilence,
    OnlyAssetsWork,
    OneServer500,
    OneServerHangs,
    OnePath,
    OneTab,
    OneTabAtNight,
    FiveScanners,
    Restart,
    OneScanner,
    WrongPasswords,
    RenamedAssets,
    LongPolls,
    AttackerBanned,
    BotBanned,
    QuietNight,
    Nothing,
}

/// How many clients an event harms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    Total,
    Most,
    Half,
    Minor,
    Harmless,
}

impl Event {
    /// The rule's constants were chosen on these.
    pub(super) const TUNED: [Self; 13] = [
        Self::All500,
        Self::All404,
        Self::AllBanned,
        Self::ErrorsThenSilence,
        Self::OnlyAssetsWork,
        Self::OneServer500,
        Self::OnePath,
        Self::OneTabAtNight,
        Self::OneScanner,
        Self::WrongPasswords,
        Self::LongPolls,
        Self::BotBanned,
        Self::Nothing,
    ];
    pub(super) const HELD_OUT: [Self; 11] = [
        Self::AllHang,
        Self::All403,
        Self::AllHandshakes,
        Self::HangThenSilence,
        Self::OneServerHangs,
        Self::OneTab,
        Self::FiveScanners,
        Self::Restart,
        Self::RenamedAssets,
        Self::AttackerBanned,
        Self::QuietNight,
    ];

    pub(super) fn extent(self) -> Extent {
        match self {
            Self::All500
            | Self::AllHang
            | Self::All404
            | Self::All403
            | Self::AllBanned
            | Self::AllHandshakes
            | Self::ErrorsThenSilence
            | Self::HangThenSilence => Extent::Total,
            Self::OnlyAssetsWork => Extent::Most,
            Self::OneServer500 | Self::OneServerHangs => Extent::Half,
            Self::OnePath | Self::OneTab | Self::OneTabAtNight | Self::FiveScanners => Extent::Minor,
            _ => Extent::Harmless,
        }
    }

    pub(super) fn applies_to(self, profile: Profile) -> bool {
        match self {
            Self::All404 | Self::All403 | Self::AllHandshakes | Self::OnePath | Self::LongPolls => {
                HTTP.contains(&profile)
            }
            Self::OneTab | Self::OneTabAtNight | Self::RenamedAssets | Self::BotBanned => profile.is_site(),
            Self::OnlyAssetsWork => profile.is_site() || profile == Profile::Database,
            Self::WrongPasswords => profile != Profile::Dns,
            _ => true,
        }
    }

    pub(super) fn ends_in_silence(self) -> bool {
        matches!(self, Self::ErrorsThenSilence | Self::HangThenSilence)
    }
}

/// One run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Case {
    pub profile: Profile,
    pub event: Event,
    /// An uptime monitor requests a path that works throughout.
    pub has_monitor: bool,
    pub has_scanners: bool,
    pub seed: u64,
}

/// The result of one request.
#[derive(Clone, Copy)]
pub(super) struct Line {
    pub client: IpAddr,
    pub server: Option<usize>,
    pub result: ClientResult,
}

impl Case {
    /// The lines of each second.
    pub(super) fn trace(self) -> Vec<Vec<Line>> {
        let random = Random::named(self.seed, &format!("{self:?}"));
        let mut traffic = Traffic { case: self, random, requests: Vec::new() };
        let seconds = 2 * self.profile.end() - START;
        traffic.add_clients(seconds as f64);
        traffic.add_event();
        traffic.add_background(seconds as f64);
        let mut trace = vec![Vec::new(); seconds as usize];
        while let Some(request) = traffic.requests.pop() {
            let (time, line) = traffic.serve(request);
            if let Some(lines) = trace.get_mut(time as usize) {
                lines.push(line);
            }
        }
        trace
    }

    /// Neither bans nor lists apply to the test.
    pub(super) fn fails_test(self, second: u64) -> bool {
        match self.event {
            Event::AllBanned | Event::All403 => false,
            Event::Restart => (START..START + 3).contains(&second),
            event => {
                matches!(event.extent(), Extent::Total | Extent::Most)
                    && (START..self.profile.end()).contains(&second)
            }
        }
    }
}

/// The second byte of a client's address.
#[derive(Clone, Copy)]
enum Group {
    /// Users, applications and returning visitors.
    Own,
    Visitors,
    /// They load one image that another site embeds.
    Links,
    Scanners,
    Others,
}

fn address(group: Group, number: u64) -> IpAddr {
    [10, group as u8, (number >> 8) as u8, number as u8].into()
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// Its assets are requested only if it is served.
    Page {
        assets: u64,
    },
    /// Also data on an open connection.
    Asset,
    Health,
    /// The client provokes the failure.
    Fails(FailureCause),
}

const PAGE: Kind = Kind::Page { assets: 0 };
const FIRST_PAGE: Kind = Kind::Page { assets: 4 };
const ABANDONED: FailureCause = FailureCause::Outcome(Outcome::Abandoned);
const HANDSHAKE: FailureCause = FailureCause::Outcome(Outcome::Handshake);

#[derive(Clone, Copy)]
struct Request {
    time: f64,
    client: IpAddr,
    kind: Kind,
}

struct Traffic {
    case: Case,
    random: Random,
    requests: Vec<Request>,
}

impl Traffic {
    fn uniform(&mut self, low: f64, high: f64) -> f64 {
        low + (high - low) * (self.random.next() >> 11) as f64 / (1_u64 << 53) as f64
    }

    fn gap(&mut self, mean: f64) -> f64 {
        -mean * (1.0 - self.uniform(0.0, 1.0)).ln()
    }

    /// The times of a Poisson process.
    fn arrivals(&mut self, mean_gap: f64, start: f64, end: f64) -> Vec<f64> {
        let times = std::iter::successors(Some(start), |time| Some(time + self.gap(mean_gap)));
        times.skip(1).take_while(|time| *time < end).collect()
    }

    fn add(&mut self, time: f64, client: IpAddr, kind: Kind) {
        self.requests.push(Request { time, client, kind });
    }

    fn add_steady(&mut self, client: IpAddr, kind: Kind, mean_gap: f64, end: f64) {
        for time in self.arrivals(mean_gap, 0.0, end) {
            self.add(time, client, kind);
        }
    }

    fn add_clients(&mut self, end: f64) {
        let own = |number| address(Group::Own, number);
        match self.case.profile {
            Profile::Busy => self.add_visitors(1.0, 100, end),
            Profile::Quiet => self.add_visitors(60.0, 3, end),
            Profile::Office | Profile::Nat => {
                for (desk, gap) in (0..).zip([10.0, 15.0, 20.0, 30.0, 30.0, 60.0, 90.0, 180.0]) {
                    let client = own(if self.case.profile == Profile::Nat { 0 } else { desk });
                    for time in self.arrivals(gap, 0.0, end) {
                        let assets = self.random.below(3);
                        self.add(time, client, Kind::Page { assets });
                    }
                    self.add_steady(client, Kind::Asset, gap * 6.0, end);
                }
            }
            Profile::OneApp => self.add_steady(own(0), PAGE, 1.0, end),
            Profile::TwoApps => {
                self.add_steady(own(0), PAGE, 1.0, end);
                self.add_steady(own(1), PAGE, 8.0, end);
            }
            Profile::Database => {
                self.add_steady(own(0), Kind::Asset, 1.5, end);
                self.add_steady(own(0), PAGE, 60.0, end);
            }
            Profile::Dns => {
                for time in self.arrivals(0.7, 0.0, end) {
                    let host = 40.0 * self.uniform(0.0, 1.0).powi(2);
                    self.add(time, own(host as u64), PAGE);
                }
            }
        }
        let Case { profile, event, .. } = self.case;
        let leave = match event {
            Event::OneTabAtNight | Event::QuietNight => START,
            _ if event.ends_in_silence() => START + profile.deadline() / 2,
            _ => profile.end(),
        };
        self.requests.retain(|request| !(leave..profile.end()).contains(&(request.time as u64)));
    }

    fn add_visitors(&mut self, mean_gap: f64, returning: u64, end: f64) {
        for (number, mut time) in (0..).zip(self.arrivals(mean_gap, 0.0, end)) {
            let client = if self.random.per_mille(150) {
                address(Group::Own, self.random.below(returning))
            } else {
                address(Group::Visitors, number)
            };
            self.add(time, client, FIRST_PAGE);
            while self.random.per_mille(550) {
                time += self.gap(30.0);
                self.add(time, client, Kind::Page { assets: 1 });
            }
        }
        for (number, time) in (0..).zip(self.arrivals(mean_gap * 8.0, 0.0, end)) {
            self.add(time, address(Group::Links, number), Kind::Asset);
        }
    }

    /// Half of the scanners of a site begin with its home page, which is served.
    fn add_scan(&mut self, client: IpAddr, mut time: f64, count: u64, errors_per_mille: u64) {
        let profile = self.case.profile;
        if profile.is_site() && self.random.per_mille(500) {
            self.add(time, client, PAGE);
        }
        for _ in 0..count {
            time += self.gap(1.0 / 1.5);
            let cause = match self.random.below(19) {
                _ if !HTTP.contains(&profile) || self.random.per_mille(errors_per_mille) => profile.error(),
                0 => HANDSHAKE,
                1 | 2 => FailureCause::Status(403),
                _ => FailureCause::Status(404),
            };
            self.add(time, client, Kind::Fails(cause));
        }
    }

    fn add_event(&mut self) {
        let Case { profile, event, .. } = self.case;
        let start = START as f64;
        let other = address(Group::Others, 1);
        match event {
            Event::OneTab | Event::OneTabAtNight => {
                for time in (100..profile.end()).step_by(3) {
                    let kind = if time < START { PAGE } else { Kind::Fails(profile.error()) };
                    self.add(time as f64, address(Group::Own, 0), kind);
                }
            }
            Event::LongPolls => {
                let clients = match profile {
                    Profile::Office => 8,
                    Profile::TwoApps => 2,
                    Profile::Nat | Profile::OneApp => 1,
                    _ => 3,
                };
                for client in 0..clients {
                    for time in (START..profile.end()).step_by(25) {
                        let time = time as f64 + self.uniform(0.0, 25.0);
                        self.add(time, address(Group::Own, client), Kind::Fails(ABANDONED));
                    }
                }
            }
            Event::OneScanner => self.add_scan(other, start, 600, 300),
            Event::FiveScanners => {
                for number in 1..=5 {
                    self.add_scan(
                        address(Group::Others, number),
                        start + 10.0 * (number - 1) as f64,
                        150,
                        300,
                    );
                }
            }
            // Status 401, or a database's refusal, is a response.
            Event::WrongPasswords | Event::AttackerBanned | Event::BotBanned => {
                let banned = match event {
                    Event::AttackerBanned => start + self.uniform(5.0, 45.0),
                    Event::BotBanned => start + self.uniform(5.0, 200.0),
                    _ => f64::MAX,
                };
                for time in self.arrivals(1.0, start, profile.end() as f64) {
                    self.add(time, other, if time < banned { PAGE } else { Kind::Fails(FailureCause::Ban) });
                }
            }
            _ => {}
        }
    }

    fn add_background(&mut self, end: f64) {
        if self.case.has_monitor {
            for time in (self.random.below(10)..end as u64).step_by(10) {
                self.add(time as f64, address(Group::Others, 0), Kind::Health);
            }
        }
        if self.case.has_scanners {
            for time in self.arrivals(120.0, 0.0, end) {
                let is_http = HTTP.contains(&self.case.profile);
                let count = if is_http { self.random.between(3, 40) } else { self.random.between(1, 3) };
                let client = address(Group::Scanners, self.random.below(40));
                self.add_scan(client, time, count, 50);
            }
        }
    }

    /// The cause with which the event fails a request.
    fn fault(&mut self, Request { time, kind, .. }: Request, server: usize) -> Option<FailureCause> {
        let Case { profile, event, .. } = self.case;
        let second = time as u64;
        if !(START..profile.end()).contains(&second) {
            return None;
        }
        match event {
            Event::Restart => (second < START + 3).then_some(FailureCause::Outcome(Outcome::Connect)),
            Event::AllHandshakes => Some(HANDSHAKE),
            _ if matches!(kind, Kind::Health | Kind::Fails(HANDSHAKE | FailureCause::Ban)) => None,
            Event::All500 | Event::ErrorsThenSilence => Some(profile.error()),
            Event::AllHang | Event::HangThenSilence => Some(ABANDONED),
            Event::All404 => Some(FailureCause::Status(404)),
            Event::All403 => Some(FailureCause::Status(403)),
            Event::AllBanned => Some(FailureCause::Ban),
            Event::OnlyAssetsWork if kind != Kind::Asset => Some(ABANDONED),
            Event::OneServer500 if server == 0 => Some(profile.error()),
            Event::OneServerHangs if server == 0 => Some(ABANDONED),
            Event::OnePath if matches!(kind, Kind::Page { .. }) && self.random.per_mille(120) => {
                Some(profile.error())
            }
            Event::RenamedAssets if kind == Kind::Asset && self.random.per_mille(500) => {
                Some(FailureCause::Status(404))
            }
            _ => None,
        }
    }

    /// Returns the time at which the result is known.
    fn serve(&mut self, request: Request) -> (f64, Line) {
        let Request { mut time, client, kind } = request;
        let server = self.random.below(2) as usize;
        let failure = self.fault(request, server).or_else(|| match kind {
            Kind::Fails(cause) => Some(cause),
            // Even a healthy service fails now and then.
            _ => self.random.per_mille(3).then(|| self.case.profile.error()),
        });
        if let (None, Kind::Page { assets }) = (failure, kind) {
            (0..assets).for_each(|_| self.add(time + 0.3, client, Kind::Asset));
            // With odd seeds, the site has no icon.
            if kind == FIRST_PAGE && self.case.seed % 2 == 1 {
                self.add(time + 1.0, client, Kind::Fails(FailureCause::Status(404)));
            }
        }
        if failure == Some(ABANDONED) {
            time += if self.case.profile == Profile::Dns { 2.0 } else { self.uniform(5.0, 20.0) };
        }
        let server = (!matches!(failure, Some(FailureCause::Ban | HANDSHAKE))).then_some(server);
        (time, Line { client, server, result: failure.map_or(ClientResult::Served, ClientResult::Failed) })
    }
}
