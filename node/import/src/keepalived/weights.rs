//! Adds the weights of tracked scripts, processes and interfaces to a priority.
//!
//! During a change-over, one node still runs keepalived. Cygnet must rank where the other keepalived did while all was well, or it
//! would not take over when the old proxy dies and its weight is taken off.

use super::tree::{Statement, parsed};
use crate::pair::{PRIORITY_MAX, Router};
use crate::report::Notes;

/// Each list of an instance, with the blocks that define its entries.
const TRACKED: [(&str, &str); 4] = [
    ("track_script", "vrrp_script"),
    ("track_process", "vrrp_track_process"),
    ("track_bfd", "bfd_instance"),
    ("track_interface", ""),
];

/// Gives the router the priority that keepalived advertises while everything that it tracks is up.
pub(super) fn add(root: &Statement, router: &mut Router, notes: &mut Notes) {
    let has_member = |group: &&Statement| {
        group.all("group").flat_map(|it| &it.block).any(|entry| entry.words.peek().contains(&router.name))
    };
    let group = root.all("vrrp_sync_group").find(has_member).filter(|_| router.group.is_some());
    let counts_in = |group: &Statement| group.all("sync_group_tracking_weight global_tracking").count() > 0;
    if router.priority.value > PRIORITY_MAX || !group.is_none_or(counts_in) {
        return;
    }
    let instance = root.all("vrrp_instance").find(|instance| instance.directive == router.source);
    let sum: i32 = instance.into_iter().chain(group).map(|owner| sum(owner, root)).sum();
    let base = i32::from(router.priority.value);
    let advertised = (base + sum).clamp(1, PRIORITY_MAX.into());
    if advertised != base {
        router.priority.value = advertised as u8;
        let how = "the priority includes the weights of what is tracked, as keepalived advertises it while all is well";
        notes.different(router.priority.source.unwrap_or(router.source), how);
    }
}

fn sum(owner: &Statement, root: &Statement) -> i32 {
    let mut sum = 0;
    for (list, kind) in TRACKED {
        for entry in owner.all(list).flat_map(|list| &list.block) {
            let definition = root.all(kind).find(|it| it.word(1) == entry.keyword());
            let weight = match definition {
                None if !kind.is_empty() => None,
                _ if entry.words.peek().get(1).is_some_and(|word| word == "weight") => {
                    Some(&entry.words.peek()[1..])
                }
                _ => definition.and_then(|it| it.all("weight").last()).map(|it| it.words.peek()),
            };
            // A negative weight counts only after a failure.
            if let Some([_, number, options @ ..]) = weight {
                let weight = parsed::<u8>(number).map_or(0, i32::from);
                sum += if options.iter().any(|it| it == "reverse") { -weight } else { weight };
            }
        }
    }
    sum
}
