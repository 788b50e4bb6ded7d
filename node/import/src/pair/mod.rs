//! Joins what each machine's keepalived or ucarp does into the virtual addresses of one cluster, and into a file for each node.

mod merge;
mod nodes;

use std::net::IpAddr;

pub(crate) use nodes::Node;

use crate::context::Context;
use crate::draft::names::Names;
use crate::draft::{Table, Value, same_values};
use crate::input::Sources;
use crate::report::Directive;

/// The difference between a hook and the script that it comes from.
pub(crate) const LOCAL_HOOK: &str =
    "runs as a hook on each node, as the user cygnet and in the unit's sandbox (docs/operate/hooks.md)";

/// The highest priority of a node that does not own the address.
pub(crate) const PRIORITY_MAX: u8 = 254;

/// A value with the directive that sets it, unless it is a default.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sourced<T> {
    pub(crate) value: T,
    pub(crate) source: Option<Directive>,
}

/// One machine of the old pair.
pub(crate) struct Machine {
    /// The name, if the files have it.
    pub(crate) name: Option<String>,
    pub(crate) routers: Vec<Router>,
}

/// One machine's part in the election for a set of addresses.
#[derive(Clone, Debug)]
pub(crate) struct Router {
    pub(crate) source: Directive,
    pub(crate) name: String,
    pub(crate) id: u8,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) unadvertised: Vec<IpAddr>,
    /// Empty if the file names none.
    pub(crate) interface: Sourced<String>,
    /// On VRRP's scale, also for CARP.
    pub(crate) priority: Sourced<u8>,
    /// Whether the file looks like that of the standby.
    pub(crate) is_standby: bool,
    pub(crate) own_address: Option<Sourced<IpAddr>>,
    pub(crate) peers: Vec<Sourced<IpAddr>>,
    pub(crate) group: Option<Sourced<String>>,
    /// The keys of `[[vip]]` on which the machines should agree.
    pub(crate) shared: Table,
    /// `preempt` and `preempt_delay`, which matter only on the machine with the highest priority.
    pub(crate) preemption: Table,
    /// Further keys of the node's `[vip.NAME]`.
    pub(crate) local: Table,
}

impl Router {
    pub(crate) fn new(source: Directive, name: &str, interface: Sourced<String>) -> Self {
        Self {
            source,
            name: name.to_owned(),
            id: 0,
            addresses: Vec::new(),
            unadvertised: Vec::new(),
            interface,
            priority: Sourced::default(),
            is_standby: false,
            own_address: None,
            peers: Vec::new(),
            group: None,
            shared: Table::default(),
            preemption: Table::default(),
            local: Table::default(),
        }
    }
}

/// A future `[[vip]]`.
pub(crate) struct Vip {
    pub(crate) name: String,
    /// The advertised addresses.
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) has_virtual_mac: bool,
    pub(crate) table: Table,
    /// The router of each machine.
    routers: Vec<Option<Router>>,
}

/// The virtual addresses of all machines.
pub(crate) struct Pair {
    pub(crate) vips: Vec<Vip>,
    machine_names: Vec<Option<String>>,
    hooks: Vec<Table>,
}

impl Pair {
    pub(crate) fn new(machines: Vec<Machine>, context: &mut Context) -> Self {
        let machine_names = machines.iter().map(|machine| machine.name.clone()).collect();
        let vips = merge::vips(machines, &mut context.notes);
        let routers = vips.iter().flat_map(|vip| vip.routers.iter().flatten().take(1));
        context.virtual_addresses =
            routers.flat_map(|it| it.addresses.iter().chain(&it.unadvertised)).copied().collect();
        Self { vips, machine_names, hooks: Vec::new() }
    }

    /// The index of the virtual address that a machine's router became.
    pub(crate) fn vip_of(&self, machine: usize, router: &str) -> Option<usize> {
        self.vips.iter().position(|vip| vip.routers[machine].as_ref().is_some_and(|it| it.name == router))
    }

    /// Adds a hook, unless another machine has contributed the same one.
    pub(crate) fn add_hook(&mut self, hook: Table) {
        if !self.hooks.iter().any(|other| same_values(other, &hook)) {
            self.hooks.push(hook);
        }
    }

    /// Adds the virtual addresses and hooks to the draft, and returns the node files.
    pub(crate) fn finish(mut self, sources: &Sources, context: &mut Context) -> Vec<Node> {
        let nodes = nodes::files(&mut self, sources, context);
        for vip in self.vips {
            context.draft.cluster.push("vip", vip.table);
        }
        let mut names = Names::default();
        for mut hook in self.hooks {
            let name = names.unique(hook.get("name").and_then(Value::as_str).unwrap_or_default());
            hook.set("name", name, None);
            context.draft.cluster.push("hook", hook);
        }
        nodes
    }
}

/// A hook that runs `command` on the node whose role changes, once. `wrapper` goes before the command.
pub(crate) fn local_hook(
    source: Directive,
    name: &str,
    vip: &str,
    events: &[&str],
    wrapper: &[&str],
    command: &[String],
) -> Table {
    let needs_search = wrapper.is_empty() && command.first().is_some_and(|program| !program.starts_with('/'));
    let wrapper = if needs_search { &["/usr/bin/env"] } else { wrapper };
    let program = wrapper.iter().copied().chain(command.first().map(String::as_str)).map(Value::from);
    let arguments = command.iter().skip(1).cloned().map(Value::Secret);
    let mut hook = Table::new([source]);
    hook.set("name", format!("{vip}-{name}"), None).set("events", events.to_vec(), None);
    hook.set("about", vec![format!("vip {vip}")], None).set(
        "command",
        Value::list(program.chain(arguments)),
        None,
    );
    hook.set("local", true, None).set("retry_for", "0s", None);
    hook
}
