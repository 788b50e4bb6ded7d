//! Whole elections: several speakers, a link that delays and loses, a host that learns who holds the address.

use super::*;

/// A small generator, so that a failing seed can be run again.
struct Dice(u64);

impl Dice {
    fn roll(&mut self, below: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % below
    }
}

struct Flight {
    due: Time,
    from: usize,
    to: usize,
    advert: Advertisement,
}

struct Link {
    now: Time,
    dice: Dice,
    speakers: Vec<Election>,
    flights: Vec<Flight>,
    /// Lost adverts in percent.
    loss: u64,
    /// The routers receive nothing from each other; hosts receive everything.
    cut: bool,
    /// The router whose MAC the host has learnt.
    learnt: Option<usize>,
    sent: usize,
}

/// No advert takes longer.
const DELAY_MAX_US: u64 = 2_000;

impl Link {
    fn new(seed: u64, priorities: &[u8], interval_cs: u16, preempt: bool) -> Self {
        let election = |(n, priority): (usize, &u8)| {
            let source = four(n as u8 + 1);
            new(Settings { source, interval_cs, preempt, ..settings(*priority) })
        };
        let speakers: Vec<_> = priorities.iter().enumerate().map(election).collect();
        let dice = Dice(seed | 1);
        Self { now: Time::ZERO, dice, speakers, flights: vec![], loss: 0, cut: false, learnt: None, sent: 0 }
    }

    fn act(&mut self, from: usize, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::BecomeActive(_) | Action::Announce => self.learnt = Some(from),
                Action::BecomeStandby(_) | Action::BecomeDown(_) | Action::Send(Message::Carp(_)) => {}
                Action::Send(Message::Vrrp(advert)) => self.send(from, &advert),
            }
        }
    }

    fn send(&mut self, from: usize, advert: &Advertisement) {
        self.sent += 1;
        for to in (0..self.speakers.len()).filter(|to| *to != from) {
            if self.cut || self.dice.roll(100) < self.loss {
                continue;
            }
            // An Ethernet delays and loses, but keeps the order.
            let last = self
                .flights
                .iter()
                .filter(|flight| (flight.from, flight.to) == (from, to))
                .map(|flight| flight.due);
            let due = (self.now + Duration::from_micros(self.dice.roll(DELAY_MAX_US)))
                .max(last.max().unwrap_or(self.now));
            self.flights.push(Flight { due, from, to, advert: advert.clone() });
        }
    }

    fn start(&mut self, which: usize) {
        let actions = self.speakers[which].start(self.now);
        self.act(which, actions);
    }

    fn run(&mut self, for_: Duration) {
        let end = self.now + for_;
        loop {
            let flight = self.flights.iter().map(|flight| flight.due).min();
            let timer = self.speakers.iter().filter_map(Election::poll_timeout).min();
            let Some(next) = flight.into_iter().chain(timer).min().filter(|next| *next <= end) else { break };
            self.now = next.max(self.now);
            if let Some(landed) = self.flights.iter().position(|flight| flight.due <= self.now) {
                let flight = self.flights.remove(landed);
                let source = router(&self.speakers[flight.from]).settings.source;
                let actions =
                    self.speakers[flight.to].advert(self.now, source, &flight.advert.clone().into());
                self.act(flight.to, actions);
            }
            for which in 0..self.speakers.len() {
                let actions = self.speakers[which].timeout(self.now);
                self.act(which, actions);
            }
        }
        self.now = end;
    }

    fn active(&self) -> Vec<usize> {
        let is_active = |which: &usize| self.speakers[*which].role() == Role::Active;
        (0..self.speakers.len()).filter(is_active).collect()
    }

    /// The best router: by priority, then by address.
    fn best(&self) -> usize {
        (0..self.speakers.len())
            .max_by_key(|which| (router(&self.speakers[*which]).settings.priority, *which))
            .expect("one")
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn two_or_three_speakers_agree_on_one_of_the_best(
        seed: u64,
        priorities in prop::collection::vec(1u8..=254, 2..=3),
        interval_cs in 2u16..=100,
        starts_ms in prop::collection::vec(0u64..5_000, 3),
    ) {
        let mut link = Link::new(seed, &priorities, interval_cs, true);
        let mut order: Vec<usize> = (0..priorities.len()).collect();
        order.sort_by_key(|which| starts_ms[*which]);
        for which in order {
            let until = ms(starts_ms[which]).since(link.now);
            link.run(until);
            link.start(which);
        }
        link.run(centiseconds(interval_cs) * 9);
        let active = link.active();
        prop_assert_eq!(active.len(), 1, "{:?}", active);
        // A Backup follows an equal priority, whatever the addresses (section 6.4.2).
        prop_assert_eq!(Some(&priorities[active[0]]), priorities.iter().max());
        prop_assert_eq!(link.learnt, Some(active[0]));
    }

    /// The hosts' caches are not checked here: the loser's repeated claim may be lost as well, and then the holder's
    /// periodic announcement corrects them.
    #[test]
    fn after_any_loss_exactly_one_stays(
        seed: u64,
        priorities in prop::collection::vec(1u8..=254, 2..=3),
        preempt: bool,
        interval_cs in 2u16..=100,
        loss in 10u64..=90,
    ) {
        let mut link = Link::new(seed, &priorities, interval_cs, preempt);
        (0..priorities.len()).for_each(|which| link.start(which));
        link.loss = loss;
        link.run(centiseconds(interval_cs) * 100);
        link.loss = 0;
        link.run(centiseconds(interval_cs) * 9);
        let active = link.active();
        prop_assert_eq!(active.len(), 1, "{:?}", active);
        if preempt {
            prop_assert_eq!(Some(&priorities[active[0]]), priorities.iter().max());
        }
    }

    #[test]
    fn a_split_brain_that_heals_in_any_phase_leaves_hosts_with_the_holder(
        seed: u64,
        priorities in prop::collection::vec(1u8..=254, 2..=3),
        preempt: bool,
        cut_ms in 0u64..2_000,
    ) {
        let mut link = Link::new(seed, &priorities, 10, preempt);
        link.cut = true;
        (0..priorities.len()).for_each(|which| link.start(which));
        link.run(Duration::from_millis(400 + cut_ms));
        prop_assert_eq!(link.active().len(), priorities.len(), "all are Active while they hear nobody");
        link.cut = false;
        // The host may have learnt any of the routers, depending on which announced last.
        link.learnt = Some((seed % priorities.len() as u64) as usize);
        // An advert and the responding claim take time, and with three routers the second claim waits for its
        // response.
        link.run(Duration::from_millis(100) + Duration::from_micros(2 * DELAY_MAX_US) + CLAIM_RESPONSE_SPACING);
        let active = link.active();
        prop_assert_eq!(&active[..], &[link.best()]);
        prop_assert_eq!(link.learnt, Some(active[0]));
    }

    #[test]
    fn a_stopped_holder_is_followed_within_the_skew_time(seed: u64, first in 2u8..=254) {
        let mut link = Link::new(seed, &[first, first - 1], 5, true);
        link.start(0);
        link.start(1);
        link.run(Duration::from_secs(1));
        prop_assert_eq!(link.active(), [0]);
        let actions = link.speakers[0].stop("test");
        link.act(0, actions);
        let skew = link.speakers[1].skew();
        link.run(skew + Duration::from_micros(DELAY_MAX_US));
        prop_assert_eq!(link.active(), [1]);
        prop_assert_eq!(link.learnt, Some(1));
    }
}

#[test]
fn a_settled_election_is_quiet() {
    let mut link = Link::new(7, &[150, 100, 50], 100, true);
    (0..3).for_each(|which| link.start(which));
    link.run(Duration::from_secs(10));
    let before = link.sent;
    link.run(Duration::from_secs(100));
    assert_eq!(link.sent - before, 100, "one advert a second, from the holder alone");
}
