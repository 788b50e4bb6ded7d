//! High availability: which node holds an address, and the state that the nodes replicate.
//!
//! [`vip`] holds the elections, the watcher and the holder of virtual addresses; `consensus` the Raft loop, its store
//! and its transport; `state` the replicated data; `connections` the sync of the connections that the kernels
//! forward; [`spread`] the addresses that several nodes serve at once. The cores are pure: inputs and the time go in, actions come out; the drivers beside them own the
//! sockets and the clock.

mod compat;
pub mod connections;
pub mod consensus;
pub mod spread;
pub mod state;
pub mod vip;

/// The root of the repository, whichever of the two packages builds the unit tests.
#[cfg(test)]
fn repository() -> &'static std::path::Path {
    let mut folders = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    folders.find(|folder| folder.join("Cargo.lock").exists()).unwrap()
}
