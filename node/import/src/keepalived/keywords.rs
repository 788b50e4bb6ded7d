//! The verdicts on keepalived's keywords that do not depend on their arguments.

use super::tree::Statement;
use crate::report::Notes;
use crate::report::Severity::{self, Different, Lost, NotNeeded};

/// Keywords with their verdict and its reason. `*` stands for any text. The prefix `vrrp_`, which an instance's keyword has in
/// `global_defs`, is left out.
const VERDICTS: &[(&str, Severity, &str)] = &[
    (
        "vrrp_instance virtual_server",
        Lost,
        "stands inside another block, where keepalived ignores it; is a `}` missing?",
    ),
    ("vrrp_version vrrp_strict vrrp_garp_master_refresh v3_checksum_as_v2", NotNeeded, "no instance uses it"),
    (
        "router_id lvs_id instance *process_name* use_pid_dir child_wait_time use_symlink_paths set_supplementary_groups \
         *auto_priority* *_priority *no_swap *cpu_affinity *rlimit_rt* *_rcv_bufs* rx_bufs_* kernel_rx_buf_size umask \
         random_seed reload_* include_check config_save_dir tmp_config_directory data_use_instance json_version iproute_* \
         *_dump_file debug log_unknown_vrids *log_all_failures thread_timer_expired lvs_flush* warmup",
        NotNeeded,
        "concerns only keepalived's own process",
    ),
    (
        "script_user enable_script_security",
        NotNeeded,
        "hooks run as the user of the node, and no other scripts run",
    ),
    (
        "linkbeat_* dynamic_interfaces default_interface promote_secondaries disable_local_igmp iptables ipsets nftables* \
         namespace_with_ipsets native_ipv6 vmac_prefix vmac_addr_prefix vmac_xmit_base track_src_ip",
        NotNeeded,
        "Cygnet manages links and addresses without this setting",
    ),
    (
        "accept skip_check_adv_addr check_unicast_src unicast_fault_no_peer old_unicast_checksum lower_prio_no_advert \
         higher_prio_send_advert owner_ignore_adverts global_tracking sync_group_tracking_weight",
        NotNeeded,
        "Cygnet's elections work without this setting",
    ),
    (
        "garp_master_delay garp_master_repeat garp_master_refresh_repeat garp_lower_prio_* garp_interval gna_interval \
         min_garp garp_group garp_extra_if vmac_garp_intvl",
        NotNeeded,
        "Cygnet repeats its gratuitous ARP after a takeover by itself",
    ),
    (
        "nat_mask ha_suspend hashed hysteresis omega rs_init_notifies fast_recovery",
        NotNeeded,
        "has no effect in Cygnet",
    ),
    ("lvs_sync_daemon*", NotNeeded, "the nodes share their forwarded connections by themselves"),
    ("lvs_timeouts", Different, "Cygnet sets the timeouts of forwarded connections itself"),
    (
        "inhibit_on_failure sorry_server_inhibit",
        Different,
        "the connections of a failed server are closed, unless you set `on_down = \"keep\"` in its check",
    ),
    ("alpha", Different, "a server gets clients until its first check has failed"),
    ("no_accept", Different, "the holder always accepts packets to its addresses"),
    ("dont_track_primary", Different, "a node gives an address up when the link of its interface is down"),
    (
        "down_timer_adverts timer_expired_backup",
        Different,
        "a standby takes over after three missed advertisements",
    ),
    ("startup_delay delay_after_boot", Different, "a node joins the election as soon as it can serve"),
    ("interface_up_down_delays", Different, "a change of a link counts at once"),
    (
        "use_vmac_addr use_ipvlan",
        Different,
        "the addresses are on the interface itself, with its MAC address",
    ),
    ("unicast_ttl", Different, "advertisements are sent with a TTL of 255"),
    ("persistence_granularity", Lost, "each client address is hashed by itself, not by its network"),
    (
        "mcast_group4 mcast_group6 mcast_dst_ip",
        Lost,
        "advertisements go to VRRP's standard multicast group; move keepalived there before both run together",
    ),
    ("net_namespace* vrf", Lost, "start the node in that namespace or VRF yourself"),
    (
        "static_ipaddress static_routes static_rules track_group",
        Lost,
        "Cygnet sets only what moves between nodes; put this into the machine's network configuration",
    ),
    ("virtual_rules", Lost, "no routing rule moves with the address; add a permanent one with `ip rule`"),
    (
        "track_file track_bfd bfd_instance",
        Lost,
        "the address no longer follows this; `cygnet node drain` takes a node out by hand",
    ),
    ("*snmp* enable_traps *dbus*", Lost, "there is no SNMP or D-Bus; use the metrics, the API or a hook"),
    (
        "*notify_fifo* fifo_write_* notify_priority_changes notify_master_rx_lower_pri notify_deleted notify_up notify_down \
         quorum_up quorum_down startup_script* shutdown_script*",
        Lost,
        "no longer runs; a hook can take its place (docs/operate/hooks.md)",
    ),
    ("uthreshold lthreshold", Lost, "the number of connections to the server is not limited"),
    ("ops", Lost, "all datagrams from one client port go to the same server"),
    ("persistence_engine", Lost, "SIP calls are not kept on their server by Call-ID"),
    ("SSL", Lost, "health checks send no client certificate; set one in [service.check.tls]"),
    (
        "bindto bind_port bind_if fwmark",
        Lost,
        "health checks use the node's ordinary source address and routes",
    ),
    ("digest", Lost, "the check verifies the status, not the body; `contains` can require a text in it"),
];

/// Gives a verdict to each statement in the block that has none yet.
pub(super) fn judge_remaining(parent: &Statement, notes: &mut Notes) {
    for statement in &parent.block {
        if notes.has_verdict(statement.directive) {
            judge_remaining(statement, notes);
            continue;
        }
        let keyword = statement.keyword();
        let matches = |pattern: &str| {
            [keyword, keyword.trim_start_matches("vrrp_")]
                .iter()
                .any(|it| crate::syntax::wildcard::matches(pattern, it))
        };
        let known = VERDICTS.iter().find(|(patterns, ..)| patterns.split(' ').any(matches));
        let (verdict, message) = match known {
            _ if keyword.contains("mcast") && ["224.0.0.18", "ff02::12"].contains(&statement.word(1)) => {
                (Severity::Translated, "")
            }
            Some((_, verdict, message)) => (*verdict, *message),
            None => (Different, "keepalived ignores this keyword in this place, so it is left out"),
        };
        statement.judge(verdict, message, notes);
    }
}
