//! Feeds the core with its inputs, and carries out its actions.

use std::sync::Arc;
use std::time::Duration;

use cygnet_base::clock::unix_ms;
use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_ha::vip::driver::MoveRequest;
use cygnet_ha::vip::ranking::MOVE_EVENT;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::core::assignments::{Orders, Return};
use super::core::{Action, Core, HookFailure, Inputs, Run, subject_of, subject_of_hook};
use super::message::{Message, Origin};
use super::{Hooks, attempt};
use crate::features::probes::Probes;
use crate::shared::context::NodeContext;

/// The time between two steps while an event is pending.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The first step after a new event waits this long, for related events and for the state that they describe.
const EVENT_DELAY: Duration = Duration::from_millis(25);
/// How often to read the reports of the other nodes while no event is pending.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// The attempts in progress.
#[derive(Default)]
struct Attempts {
    tasks: JoinSet<(Run, Result<(), HookFailure>)>,
    /// The hook and the subject of each attempt, and a sender that cancels it when dropped.
    cancels: Vec<((String, String), oneshot::Sender<()>)>,
    /// The queries and hand-overs in progress.
    background: JoinSet<()>,
}

/// Runs the hooks forever.
pub(crate) async fn run(hooks: Arc<Hooks>, probes: Arc<Probes>, caught_up: watch::Receiver<bool>) {
    hooks.restore().await;
    let (node, mut running, mut attempts) = (&hooks.node, hooks.node.running.clone(), Attempts::default());
    loop {
        let configured = Arc::clone(&running.borrow_and_update().configured);
        let has_hooks = !configured.hooks.is_empty();
        let is_caught_up = *caught_up.borrow();
        for action in hooks.with_inputs(is_caught_up, Core::step).unwrap_or_default() {
            attempts.execute(&hooks, action);
        }
        hooks.announce_certificates(&configured);
        let arrivals = probes.last_arrivals();
        let orders = hooks.with_inputs(is_caught_up, |core, inputs, now| {
            core.step_assignments(&node.config.name, &arrivals, inputs, now)
        });
        attempts.execute_orders(&hooks, orders.unwrap_or_default());
        hooks.notify_changes();
        tokio::select! {
            changed = running.changed() => {
                if changed.is_err() {
                    // The reconciler has ended, and the node is about to.
                    return std::future::pending().await;
                }
            }
            Some(ended) = attempts.tasks.join_next() => {
                if let Ok((run, result)) = ended {
                    let action = hooks.core.lock().as_mut().and_then(|core| core.ended(&run, result, node.now()));
                    action.into_iter().for_each(|action| attempts.execute(&hooks, action));
                }
            }
            Some(_) = attempts.background.join_next() => {}
            () = hooks.wait_for_work(), if has_hooks && is_caught_up => {}
            () = sleep(POLL_INTERVAL), if !is_caught_up => {}
        }
    }
}

impl Hooks {
    /// Waits until the next step is due.
    async fn wait_for_work(&self) {
        let node = &self.node;
        // Both come before the look at the core, so that no event is missed in between.
        let mut shared_events = node.log.chronicle_changes();
        let (on_event, own_event) = oneshot::channel();
        node.events.on_next(move || _ = on_event.send(()));
        if self.core.lock().as_ref().is_some_and(|core| core.is_busy(&node.log.chronicle(), &node.events)) {
            return sleep(POLL_INTERVAL).await;
        }
        tokio::select! {
            Ok(()) = own_event => sleep(EVENT_DELAY).await,
            Ok(()) = shared_events.changed() => sleep(EVENT_DELAY).await,
            () = node.beat.until(node.now() + IDLE_INTERVAL) => {}
        }
    }

    /// Calls `work` with the core and its current inputs. `None`: there is no core yet.
    pub(super) fn with_inputs<T>(
        &self,
        is_caught_up: bool,
        work: impl FnOnce(&mut Core, &Inputs<'_>, Time) -> T,
    ) -> Option<T> {
        let node = &self.node;
        let (view, running) = (node.view(), Arc::clone(&node.running.borrow()));
        let (epoch, chronicle, vips) = (node.log.status().epoch, node.log.chronicle(), node.vip_views());
        let inputs = Inputs {
            view: &view,
            config: &running.configured,
            version: running.version,
            is_caught_up,
            chronicle: &chronicle,
            epoch,
            events: &node.events,
            vips: &vips,
            watches: running.watches,
            unix_ms: unix_ms(),
        };
        Some(work(self.core.lock().as_mut()?, &inputs, node.now()))
    }
}

impl Attempts {
    fn execute_orders(&mut self, hooks: &Arc<Hooks>, orders: Orders) {
        let Some(vips) = &hooks.node.vips else { return };
        vips.set_assignments(orders.assignments);
        for query in orders.queries {
            let hooks = Arc::clone(hooks);
            self.background.spawn(async move {
                let result = hooks.query(&query.hook, &query.vip, query.hook.timeout).await;
                if let Some(core) = hooks.core.lock().as_mut() {
                    core.query_ended(&query, result, hooks.node.now());
                }
            });
        }
        for Return { vip, to, why } in orders.returns {
            let what = format!("the address returns to {to}, because it could not be assigned to this node");
            hooks.node.events.record_kind(Severity::Warning, &subject_of(&vip), MOVE_EVENT, what, why);
            let vips = vips.clone();
            self.background.spawn(async move {
                vips.move_addresses(MoveRequest::own(vec![vip], to)).await;
            });
        }
    }

    fn execute(&mut self, hooks: &Arc<Hooks>, action: Action) {
        match action {
            Action::Record { hook, severity, kind, what, why } => {
                hooks.node.events.record_kind(severity, &subject_of_hook(&hook), kind, what, why);
            }
            Action::Cancel { hook, subject } => {
                let cancelled = (hook, subject);
                self.cancels.retain(|(key, _)| *key != cancelled);
            }
            Action::Run(run) => {
                let (hooks, (cancel, cancelled)) = (Arc::clone(hooks), oneshot::channel());
                self.cancels.retain(|(_, cancel)| !cancel.is_closed());
                self.cancels.push(((run.hook.name.clone(), run.event.subject.clone()), cancel));
                self.tasks.spawn(async move {
                    let message = message(&hooks.node, &run);
                    let delivery =
                        attempt(&hooks, &run.hook, &message, async { cancelled.await.unwrap_or_default() })
                            .await;
                    (run, delivery.failed.map_or(Ok(()), Err))
                });
            }
        }
    }
}

fn message(node: &NodeContext, run: &Run) -> Message {
    let (of, life, sequence) = run.id();
    let member = node.log.status().members.into_iter().find(|member| member.id == of);
    let repetition = run.repetition.map(|count| format!(".{count}")).unwrap_or_default();
    let origin = Origin {
        hook: run.hook.name.clone(),
        cluster: node.config.cluster.clone(),
        node: member.map_or_else(|| format!("node {of}"), |member| member.name),
        id: format!("{of}-{life:x}-{sequence}{repetition}"),
        attempt: run.attempt,
    };
    Message::new(origin, &run.event, &node.running.borrow().cluster)
}
