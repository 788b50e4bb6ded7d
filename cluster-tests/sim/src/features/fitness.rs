//! The catch-up after a start, and the backlog of an unfit node, as the reconciler reports them.
//!
//! 1. An unfit node does not keep the address while a fitter one could hold it.
//! 2. An unfit node does not take the address from a holder that is as fit, or fitter. So fitness never flaps it.
//! 3. A node that has stored its removal never stands for election again.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_daemon::features::cluster::fitness::{backlogs, exclusion, has_caught_up};
use cygnet_daemon::shared::view::CHANGE_TIME;
use cygnet_ha::spread::LogState;
use cygnet_ha::vip::core::Readiness;
use cygnet_ha::vip::ranking::fitness::Backlogs;
use cygnet_ha::vip::ranking::{BETTER_FOR, WORSE_FOR};

use crate::feature::{Feature, Processes};
use crate::host::{Host, Ticket};
use crate::ledger::{Checked, ensure};
use crate::machine::Machine;
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;

/// The intervals of steps and reports, a reconnect, and the move itself.
const SLACK: Duration = Duration::from_secs(2);

/// The time within which an unfit holder hands the address over.
pub const YIELDS_WITHIN: Duration = CHANGE_TIME.saturating_add(WORSE_FOR).saturating_add(SLACK);

/// After this time, no earlier fault or command explains a move.
const SETTLED: Duration = BETTER_FOR.saturating_add(SLACK).saturating_add(SLACK);

/// A fault of the program. Random runs are seldom quiet for long enough to show one, so scripted runs plant them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// An unfit node does not pass that to its elections.
    NoHandicap,
    /// An unfit node yields to every peer, even to one that is no fitter.
    YieldToAll,
}

pub struct Fitness {
    pub flaw: Option<Flaw>,
    /// The balancers that run.
    nodes: BTreeMap<u64, Standing>,
    /// Since when the networks and the kernels have worked, and no node has been frozen.
    steady_since: Time,
    /// The last node that held the address alone, and since when.
    holder: Option<(u64, Time)>,
}

/// The truth about one balancer.
#[derive(Clone, Copy)]
struct Standing {
    /// Its version, and whether its log works.
    rank: (u64, bool),
    /// Since when its log has been stopped, or it has lacked a version that another balancer has.
    unfit_since: Option<Time>,
    /// Since when it has been able to hold the address and to serve everything.
    able_since: Option<Time>,
}

/// A process that catches up, or has done so.
#[derive(Default)]
pub struct CatchUp {
    read: Option<Ticket>,
    is_confirmed: bool,
    is_over: bool,
}

impl Feature for Fitness {
    const NAME: &'static str = "fitness";

    type Process = CatchUp;
    type UpgradeData = ();

    fn new(_: &Plan, _: Random, _: Option<&'static str>) -> Option<Self> {
        Some(Self { flaw: None, nodes: BTreeMap::new(), steady_since: Time::ZERO, holder: None })
    }

    fn start(&mut self, host: &mut Host<'_>, handed: Option<()>) -> Option<CatchUp> {
        // A restart can fall between two ticks.
        self.nodes.remove(&host.id.node);
        let process = CatchUp { is_over: handed.is_some(), ..CatchUp::default() };
        host.set_readiness(self.readiness(&process, host));
        (!host.is_witness()).then_some(process)
    }

    fn step(&mut self, process: &mut CatchUp, host: &mut Host<'_>) -> Checked {
        if !process.is_over {
            match process.read.map(|ticket| host.result(ticket)) {
                None => process.read = Some(host.read()),
                Some(None) => {}
                Some(Some(Ok(_))) => process.is_confirmed = true,
                Some(Some(Err(_))) => process.read = None,
            }
            let election_delay = host.world.plan.interval * 3;
            process.is_over = has_caught_up(host.now, host.view, process.is_confirmed, election_delay);
        }
        let readiness = self.readiness(process, host);
        let machine = host.world.node(host.id.node);
        ensure(!(readiness.0.ready && machine.has_stored_removal && machine.has_log(host.id)), || {
            format!("node {} was removed, and stands for election", machine.id)
        })?;
        host.set_readiness(readiness);
        Ok(())
    }

    fn upgrade_data(&mut self, _: &mut CatchUp, _: &mut Host<'_>) {}

    fn tick(&mut self, _: &mut Processes<CatchUp>, world: &World) -> Checked {
        self.observe(world);
        let &[holder] = &world.holders()[..] else { return Ok(()) };
        match self.holder {
            Some((known, since)) if known == holder => self.check_holder(holder, since, world),
            before => {
                self.holder = Some((holder, world.now));
                before.map_or(Ok(()), |(before, _)| self.check_move(before, holder, world))
            }
        }
    }
}

impl Fitness {
    fn readiness(&self, process: &CatchUp, host: &Host<'_>) -> (Readiness, Backlogs) {
        // No address is spread here, and a new version or leader is no reason for a move.
        let mut backlogs = Backlogs { log: LogState::default(), ..backlogs(host.view, process.is_over) };
        match self.flaw {
            Some(Flaw::NoHandicap) => backlogs = Backlogs::default(),
            Some(Flaw::YieldToAll) => backlogs.peers.clear(),
            None => {}
        }
        let obstacle = exclusion(host.view).or((!process.is_over).then_some("it catches up"));
        let reason = obstacle.unwrap_or_default().to_owned();
        let one_way_peers = host.view.one_way_peers();
        (Readiness { ready: obstacle.is_none(), reason, one_way_peers, ..Readiness::default() }, backlogs)
    }

    fn observe(&mut self, world: &World) {
        let now = world.now;
        let is_steady = world.segment.cuts.is_empty()
            && world.segment.quality.lose == 0
            && world.network.is_good()
            && world.plan.has_fixed_members()
            && world.machines.iter().all(Machine::is_undisturbed);
        if !is_steady {
            self.steady_since = now;
        }
        let rank = |machine: &Machine| {
            let daemon = world.in_charge(machine.id).filter(|_| machine.operation.is_none())?;
            Some((daemon.status.version, machine.core().is_some()))
        };
        let newest = world.balancers().filter_map(rank).map(|(version, _)| version).max().unwrap_or(0);
        let standing = |machine: &Machine| {
            let (rank, known) = (rank(machine)?, self.nodes.get(&machine.id));
            let unfit_since =
                known.filter(|known| known.rank.0 == rank.0).and_then(|known| known.unfit_since);
            let is_able = machine.could_hold(&world.plan) && machine.lost == 0;
            let standing = Standing {
                rank,
                unfit_since: (rank < (newest, true)).then(|| unfit_since.unwrap_or(now)),
                able_since: is_able.then(|| known.and_then(|known| known.able_since).unwrap_or(now)),
            };
            Some((machine.id, standing))
        };
        self.nodes = world.balancers().filter_map(standing).collect();
    }

    /// The time for which nothing but fitness has been a reason to move the address.
    fn steady_for(&self, world: &World) -> Duration {
        // A standby whose clock jumps has heard no advertisement for that long, and must take the address.
        let jumped = world.last_jump().unwrap_or_default();
        world.now.since(self.steady_since.max(world.watch.commanded).max(jumped))
    }

    fn check_holder(&self, holder: u64, held_since: Time, world: &World) -> Checked {
        let Some(&Standing { rank, unfit_since: Some(unfit_since), .. }) = self.nodes.get(&holder) else {
            return Ok(());
        };
        let fitter = self.nodes.values().filter(|other| other.rank > rank && other.unfit_since.is_none());
        let Some(able_since) = fitter.filter_map(|other| other.able_since).min() else {
            return Ok(());
        };
        // A node that reaches its servers again needs a moment to notice.
        let able_since = able_since.max(world.watch.views + SLACK + SLACK);
        let lasted = world.now.since(unfit_since.max(able_since).max(held_since)).min(self.steady_for(world));
        ensure(lasted <= YIELDS_WITHIN + world.plan.interval * 4, || {
            format!("node {holder} is unfit, and has kept the address from a fit one for {lasted:?}")
        })
    }

    fn check_move(&self, from: u64, to: u64, world: &World) -> Checked {
        let (Some(old), Some(new)) = (self.nodes.get(&from), self.nodes.get(&to)) else { return Ok(()) };
        let lasted = |since: Option<Time>| since.map_or(Duration::ZERO, |since| world.now.since(since));
        if old.unfit_since.is_some() && new.unfit_since.is_none() {
            world.count("fitness: an unfit holder yields");
        }
        // A node knows at once that its log has stopped, and a hand-over may be under way by then.
        let known_after = if new.rank.1 { CHANGE_TIME + SLACK } else { SLACK };
        if lasted(new.unfit_since) < known_after || new.rank > old.rank {
            return Ok(());
        }
        let is_needless = lasted(old.able_since).min(self.steady_for(world)) >= SETTLED;
        world.count("fitness: an unfit node takes the address after a fault or a command");
        ensure(!is_needless, || {
            format!("node {to} is unfit, and has taken the address from {from} without need")
        })
    }
}
