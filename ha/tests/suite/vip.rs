//! The driver at work: nodes in network namespaces on a bridge, which elect, move, die and freeze.
//!
//! Each test runs again inside namespaces of its own. A node is a process of this very binary (`node_process`),
//! controlled by lines on its input; its guard is another (`guard_process`).
//!
//! Nodes advertise every 300 ms or more slowly, so that a stall of half a second is no failover.

mod carp;
mod election;
mod faults;
mod keepalived;
mod lab;
mod node;
mod stranger;

/// Not a test: the life of a node, when a test starts one.
#[test]
#[ignore = "a part of the other tests"]
fn node_process() {
    node::live();
}

/// Not a test: the guard of such a node.
#[test]
#[ignore = "a part of the other tests"]
fn guard_process() {
    if std::env::var_os(node::SETTINGS).is_some() {
        cygnet_netlink::guard::run().expect("the guard runs");
    }
}
