//! Short schedules of `make chaos`: two that were drawn, and those that once broke a promise (docs/develop/chaos.md).

use std::path::PathBuf;

use anyhow::{Result, bail};
use cygnet_campaigns::chaos::{self, ChaosResult, Programs, Schedule, Until, Violation};
use cygnet_lab::enter;
use cygnet_lab::peers::cygnet;
use cygnet_lab::repeat::{self, ShortOfCpu};

fn keeps_its_promises(schedule: &Schedule) -> Result<()> {
    run(schedule, true, None)
}

/// As [`keeps_its_promises`], for a schedule that proves nothing unless each step is carried out.
fn keeps_its_promises_in_full(schedule: &Schedule) -> Result<()> {
    run(schedule, false, None)
}

fn run(schedule: &Schedule, may_skip: bool, older: Option<PathBuf>) -> Result<()> {
    enter::lab(|| {
        let programs = Programs { current: cygnet::program()?, older };
        let report = chaos::run(schedule, &programs, Until::Starved)?;
        println!("\nexcuses: {}", report.excuses);
        if let Some(error) = &report.abandoned {
            println!("{error}");
        }
        if report.violations.iter().any(Violation::is_of_safety) {
            repeat::forbid("a promise of safety is broken");
        }
        match report.outcome() {
            ChaosResult::Passed if may_skip || report.skipped.is_empty() => Ok(()),
            ChaosResult::Passed => bail!("skipped: {:#?}", report.skipped),
            ChaosResult::Broken => bail!("{schedule}{:#?}", report.violations),
            ChaosResult::NotRun => Err(ShortOfCpu(format!("starved for {:.1?}", report.starved)).into()),
        }
    })
}

// These two are written out, because each new action changes what a seed draws.
#[test]
fn random_faults_in_a_pair() -> Result<()> {
    let steps = "700ms stop-with-readers holder until judged\n3200ms apply plain\njudge\n\
                 1600ms unplug-tracked holder for 300ms\n1900ms reboot-node holder for 4000ms\n\
                 2500ms split for 6000ms\n3600ms restore-ruleset holder for 6000ms\n3700ms split for 800ms\njudge";
    keeps_its_promises(&steps.parse()?)
}

#[test]
fn random_faults_with_a_witness() -> Result<()> {
    let steps = "0ms renew holder\n300ms second-primary until judged\n2500ms upgrade standby\n\
                 3000ms reload-firewall holder\n3800ms upgrade holder";
    keeps_its_promises(&format!("cluster witness\n{steps}\njudge").parse()?)
}

#[test]
fn a_second_primary_gets_no_write_through_either_node() -> Result<()> {
    keeps_its_promises(&"0s second-primary until judged\n3s switchover standby\njudge".parse()?)
}

#[test]
fn no_writer_returns_to_the_former_primary_at_the_end_of_a_split() -> Result<()> {
    keeps_its_promises(&"0s split-sites holder\njudge".parse()?)
}

#[test]
fn no_writer_returns_to_the_former_primary_if_the_other_node_has_just_restarted() -> Result<()> {
    keeps_its_promises(&"0s split-sites-restart holder\njudge".parse()?)
}

#[test]
fn no_writer_returns_to_the_former_primary_if_the_holder_is_upgraded_in_the_split() -> Result<()> {
    keeps_its_promises(&"0s split-sites holder\n200ms upgrade holder\njudge".parse()?)
}

#[test]
fn a_node_that_is_stopped_as_it_boots_runs_its_local_hook() -> Result<()> {
    keeps_its_promises(
        &"0s reboot-node holder for 1500ms\n50ms stop-node holder until judged\njudge".parse()?,
    )
}

#[test]
fn a_crashed_holder_that_is_set_to_watch_as_it_starts_runs_its_local_hook() -> Result<()> {
    let steps =
        "0s switchover holder\n1200ms kill-node holder for 800ms\n2400ms watch-node standby for 300ms";
    keeps_its_promises(&format!("{steps}\njudge").parse()?)
}

#[test]
fn a_stop_just_after_an_upgrade_in_a_split_leaves_no_spread_address() -> Result<()> {
    let steps = "0s cut-node holder for 3s\n50ms upgrade holder\n300ms stop-node holder until judged";
    keeps_its_promises(&format!("cluster witness spread\n{steps}\njudge").parse()?)
}

#[test]
fn the_address_hook_returns_to_the_holder_after_a_split() -> Result<()> {
    keeps_its_promises(&"0s split for 2500ms\njudge".parse()?)
}

#[test]
fn sessions_from_before_an_upgrade_are_listed_and_follow_the_roles() -> Result<()> {
    keeps_its_promises(&"0s upgrade holder\n3s promote\njudge".parse()?)
}

#[test]
fn sessions_from_before_an_upgrade_follow_the_roles_under_other_names() -> Result<()> {
    keeps_its_promises(&"0s upgrade holder\n3s rename-services until judged\n5s promote\njudge".parse()?)
}

#[test]
fn sessions_from_before_an_upgrade_follow_the_roles_after_a_crash() -> Result<()> {
    keeps_its_promises(
        &"0s upgrade holder\n3s crash-node holder for 300ms\njudge\n0s promote\njudge".parse()?,
    )
}

#[test]
fn clients_return_to_the_holder_when_a_second_one_loses_its_link_during_a_split() -> Result<()> {
    keeps_its_promises(&"0s cut-node holder for 4000ms\n2s unplug-front standby until judged\njudge".parse()?)
}

#[test]
fn routes_follow_the_address_when_a_tracked_interface_is_unplugged() -> Result<()> {
    keeps_its_promises(
        &"0s apply weights\n1s unplug-tracked holder until judged\n3s flush-routes\njudge".parse()?,
    )
}

#[test]
fn idle_sessions_survive_a_reboot_and_the_failback() -> Result<()> {
    keeps_its_promises(&"3s reboot-node holder until judged\njudge".parse()?)
}

#[test]
fn a_stopped_node_does_not_forward_after_a_firewall_reload() -> Result<()> {
    keeps_its_promises(&"0s stop-node standby for 2500ms\n1500ms reload-firewall standby\njudge".parse()?)
}

#[test]
fn a_saved_ruleset_does_not_bring_a_drained_server_back() -> Result<()> {
    keeps_its_promises(&"0s restore-ruleset holder for 3s\n1s drain web1 until judged\njudge".parse()?)
}

#[test]
fn a_holder_whose_firewall_blocks_forwarding_hands_over() -> Result<()> {
    keeps_its_promises(&"3s block-forwarding holder until judged\njudge".parse()?)
}

#[test]
fn an_upgrade_ends_no_session_to_a_server_that_only_the_holder_cannot_reach() -> Result<()> {
    let round = |node| format!("1200ms hide-from-holder web1 for 4000ms\n3600ms upgrade {node}\njudge\n");
    keeps_its_promises(&(round("standby") + &round("holder")).parse()?)
}

#[test]
fn a_node_whose_firewall_blocks_forwarding_can_be_upgraded() -> Result<()> {
    keeps_its_promises(&"0s block-forwarding standby until judged\n3s upgrade standby\njudge".parse()?)
}

#[test]
fn no_request_fails_while_rules_certificate_program_and_holder_change() -> Result<()> {
    keeps_its_promises(
        &"0s renew standby\n500ms upgrade holder\n1s apply weights\n3s switchover holder\njudge".parse()?,
    )
}

#[test]
fn sessions_on_a_spread_address_outlive_an_upgrade_a_saved_ruleset_and_the_holder() -> Result<()> {
    let steps = "0s upgrade standby\n1s restore-ruleset standby for 1s\n3s reboot-node holder until judged";
    keeps_its_promises(&format!("cluster pair spread\n{steps}\njudge").parse()?)
}

#[test]
#[ignore = "make spread"]
fn a_routed_spread_address_is_served_without_the_cluster_link() -> Result<()> {
    keeps_its_promises(&"cluster pair routed\n0s split-log until judged\njudge".parse()?)
}

#[test]
#[ignore = "make spread"]
fn a_spread_address_leaves_a_holder_without_servers_and_cluster_link() -> Result<()> {
    keeps_its_promises(&"cluster pair routed\n0s cut-back holder until judged\njudge".parse()?)
}

#[test]
#[ignore = "make spread"]
fn a_local_hook_runs_when_a_node_is_stopped_while_it_joins_a_spread_address() -> Result<()> {
    let steps = "0ms reboot-node holder for 300ms\n1000ms stop-node holder until judged";
    keeps_its_promises(&format!("cluster pair routed\n{steps}\njudge").parse()?)
}

#[test]
fn a_node_that_is_down_and_cut_off_withdraws_its_route_despite_its_connections() -> Result<()> {
    keeps_its_promises(&"cluster pair routed\n0s unplug-back holder until judged\njudge".parse()?)
}

#[test]
fn a_routed_address_is_served_through_a_drain_and_a_kill() -> Result<()> {
    keeps_its_promises(
        &"cluster pair routed\n0s drain-node holder for 2500ms\n4s kill-node standby until judged\njudge"
            .parse()?,
    )
}

#[test]
fn a_node_with_a_full_disk_gives_up_its_share_and_can_be_drained() -> Result<()> {
    keeps_its_promises_in_full(&"cluster pair spread\n0s fill-disk holder until judged\njudge".parse()?)
}

#[test]
fn an_outdated_node_with_a_read_only_disk_takes_no_address_and_a_full_witness_is_reported() -> Result<()> {
    let steps = "0s read-only-disk holder until judged\njudge\n3s fill-disk-restart witness until judged";
    keeps_its_promises_in_full(&format!("cluster witness\n{steps}\njudge").parse()?)
}

#[test]
fn a_deposed_primary_gets_no_write_and_a_node_without_the_chat_blocks_no_alert() -> Result<()> {
    let steps = "0s fail-chat holder until judged\n0s lose-successor\n1s kill-web-pair until judged";
    keeps_its_promises_in_full(&format!("{steps}\njudge").parse()?)
}

#[test]
fn the_verdict_follows_the_repair_of_the_route_to_forwarded_clients() -> Result<()> {
    keeps_its_promises(&"finally no-route-to-clients:holder".parse()?)
}

/// Each planned change, with time for the flows to show its effect.
const PLANNED: &str = "0s upgrade holder\n2s apply weights\n4s switchover holder\njudge\n\
                       0s upgrade standby\n2s rename-services for 1s\n4s switchover holder\njudge";

#[test]
fn udp_flows_outlive_upgrades_changes_switchovers_and_a_drain() -> Result<()> {
    keeps_its_promises_in_full(&format!("{PLANNED}\n0s drain-node holder for 2500ms\njudge").parse()?)
}

#[test]
fn udp_flows_on_a_spread_address_outlive_upgrades_changes_and_switchovers() -> Result<()> {
    keeps_its_promises_in_full(&format!("cluster pair spread\n{PLANNED}").parse()?)
}

#[test]
fn a_ban_holds_through_an_upgrade_a_switchover_and_a_kill() -> Result<()> {
    let steps =
        "0s ban standby until judged\n3s upgrade holder\n5s switchover holder\n8s kill-node holder for 1s";
    keeps_its_promises_in_full(&format!("{steps}\njudge").parse()?)
}

#[test]
fn a_ban_ends_although_the_node_that_has_made_it_cannot_write_its_disk() -> Result<()> {
    let steps = "300ms read-only-disk standby until judged\n800ms fill-disk holder for 2500ms\n\
                 1800ms ban standby for 1500ms\n3300ms fail-requests web2";
    keeps_its_promises(&format!("cluster pair routed\n{steps}\njudge").parse()?)
}

/// In these, lb1 runs the previous release until its first upgrade.
mod previous_release {
    use super::*;

    fn keeps_its_promises(schedule: &str) -> Result<()> {
        run(&schedule.parse()?, false, Some(cygnet::previous_program()?))
    }

    /// Moves and faults in both directions, and then the upgrade of lb1.
    const STEPS: &str = "0s ban standby for 6s\n1s switchover holder\n3s apply weights\njudge\n\
                         0s kill-node holder for 1500ms\n3s kill-server web1 until judged\njudge\n\
                         0s drain-node holder for 2500ms\njudge\n0s upgrade holder\n3s upgrade standby\njudge";

    #[test]
    #[ignore = "make mixed"]
    fn a_mixed_pair_keeps_its_promises() -> Result<()> {
        keeps_its_promises(STEPS)
    }

    #[test]
    #[ignore = "make mixed"]
    fn a_mixed_pair_keeps_them_while_both_nodes_serve() -> Result<()> {
        keeps_its_promises(&format!("cluster pair spread\n{STEPS}"))
    }
}
