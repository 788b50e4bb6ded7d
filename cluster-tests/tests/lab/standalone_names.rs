//! A standalone node before containers, whose names have a long TTL, come late, or lead to another address family.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cygnet_lab::command::Signal;
use cygnet_lab::enter::{self, FILES};
use cygnet_lab::nameserver::NameServer;
use cygnet_lab::pair::{Pair, WITNESS};
use cygnet_lab::peers::cygnet::{LIMIT, program};
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::wait::until;

const NODE: &str = "lb1";
const DNS: &str = "10.1.0.3";

fn curl(arguments: &[&str]) -> Result<String> {
    let output = in_node(NODE, "curl").args(["-s", "-m", "20", "--noproxy", "*"]).args(arguments).output()?;
    Ok(String::from_utf8(output.stdout)?)
}

fn get(site: &str) -> Result<String> {
    curl(&["-H", &format!("Host: {site}.test"), "http://127.0.0.1:8080/"])
}

/// Starts a web server that responds with `name`, at another address of the node.
fn application(pair: &Pair, name: &str, address: &str, port: u16) -> Result<Process> {
    pair.lab.ip(NODE, &format!("address replace {address} dev lo"))?;
    let folder = format!("{FILES}/{name}");
    fs::create_dir_all(&folder)?;
    fs::write(format!("{folder}/index.html"), name)?;
    let mut command = in_node(NODE, "python3");
    command.args(["-m", "http.server", &port.to_string(), "-b", address, "-d", &folder]);
    let process = Process::start(name, command)?;
    let url = format!("http://{}/", std::net::SocketAddr::new(address.parse()?, port));
    until(LIMIT, name, || Ok((curl(&[&url])? == name).then_some(())))?;
    Ok(process)
}

fn cygnet(arguments: &[&str]) -> Result<Command> {
    let mut command = in_node(NODE, program()?);
    command.args(arguments).env("XDG_STATE_HOME", format!("{FILES}/state"));
    Ok(command)
}

/// Serves these sites, each with its server.
fn serve(sites: &[(&str, &str)]) -> Result<Process> {
    let mut text = format!("dns.nameservers = ['{DNS}']\n");
    for (site, server) in sites {
        text += &format!("[[site]]\nnames = ['{site}.test']\nservers = ['{server}']\n");
        text += "listen = ['127.0.0.1:8080']\ntls = false\n";
    }
    let file = format!("{FILES}/sites.toml");
    fs::write(&file, text)?;
    let node = Process::start("standalone", cygnet(&["run", &file])?)?;
    until(LIMIT, "the start", || Ok(get("unknown")?.contains(' ').then_some(())))
        .with_context(|| node.log())?;
    Ok(node)
}

fn serves(node: &Process, site: &str, application: &str) -> Result<()> {
    let what = format!("{application} as {site}");
    until(LIMIT, &what, || Ok((get(site)? == application).then_some(()))).with_context(|| node.log())
}

#[test]
fn a_start_a_reload_and_a_failed_connect_resolve_again_and_a_missing_name_costs_one_site() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        let mut one = application(&pair, "one", "172.18.0.1", 3000)?;
        let _two = application(&pair, "two", "172.18.0.2", 3000)?;
        let mut dns = NameServer::start(WITNESS, DNS, "blog 600 A 172.18.0.1")?;
        let sites = [("blog", "blog.lab.test:3000"), ("shop", "shop.lab.test:3000")];
        let mut node = serve(&sites)?;
        serves(&node, "blog", "one")?;
        let status = String::from_utf8(cygnet(&["status", "-o", "wide"])?.output()?.stdout)?;
        ensure!(status.contains("no site has unknown.test"), "{status}");

        dns.set_records("blog 600 A 172.18.0.2")?;
        node.signal(Signal::Hangup)?;
        serves(&node, "blog", "two")?;

        node.stop(LIMIT)?;
        dns.set_records("blog 600 A 172.18.0.1")?;
        node = serve(&sites)?;
        ensure!(get("blog")? == "one", "the first request went to the stored address");

        dns.set_records("blog 600 A 172.18.0.2\nshop 600 A 172.18.0.2")?;
        one.kill()?;
        serves(&node, "blog", "two")?;
        serves(&node, "shop", "two")?;

        node.stop(LIMIT)?;
        dns.kill()?;
        serves(&serve(&sites)?, "blog", "two")
    })
}

#[test]
fn each_port_of_a_name_is_reached_in_the_family_in_which_it_listens() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        let _four = application(&pair, "four", "172.18.0.1", 3000)?;
        let mut six = application(&pair, "six", "fd18::1", 3001)?;
        let _dns = NameServer::start(WITNESS, DNS, "app A 172.18.0.1\napp AAAA fd18::1")?;
        let node = serve(&[("blog", "app.lab.test:3000"), ("shop", "app.lab.test:3001")])?;
        serves(&node, "shop", "six")?;
        serves(&node, "blog", "four")?;

        six.kill()?;
        let _moved = application(&pair, "moved", "172.18.0.1", 3001)?;
        serves(&node, "shop", "moved")
    })
}

#[test]
fn the_address_of_an_absent_container_gets_no_request_after_a_start() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        let mut blog = application(&pair, "blog", "172.18.0.1", 3000)?;
        let mut dns = NameServer::start(WITNESS, DNS, "blog 600 A 172.18.0.1")?;
        let sites = [("blog", "blog.lab.test:3000")];
        let mut node = serve(&sites)?;
        serves(&node, "blog", "blog")?;

        node.stop(LIMIT)?;
        blog.kill()?;
        let _admin = application(&pair, "admin", "172.18.0.1", 3000)?;
        dns.set_records("admin 600 A 172.18.0.1")?;
        node = serve(&sites)?;
        let response = get("blog")?;
        ensure!(response.contains("no server is available"), "{response}");

        let _blog = application(&pair, "blog", "172.18.0.2", 3000)?;
        dns.set_records("blog 600 A 172.18.0.2")?;
        serves(&node, "blog", "blog")
    })
}
