//! A few rows of the table of wrong settings. `make settings` runs all of them (docs/develop/chaos.md).

use anyhow::Result;
use cygnet_campaigns::settings;
use cygnet_lab::enter;

#[test]
fn a_closed_port_on_the_standby_is_reported_until_it_is_opened() -> Result<()> {
    enter::lab(|| settings::check("input-drops-port:standby"))
}

#[test]
fn a_node_of_a_spread_address_without_a_route_to_the_clients_is_reported() -> Result<()> {
    enter::lab(|| settings::check("no-route-to-clients:spread"))
}

#[test]
fn a_firewall_that_admits_only_some_clients_is_ok() -> Result<()> {
    enter::lab(|| settings::check("only-some-clients:both"))
}
