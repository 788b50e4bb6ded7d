//! Servers that are restarted one after the other, with `server drain` and `server ready --wait`.

use anyhow::{Result, ensure};
use cygnet_lab::health::Health;
use cygnet_lab::pair::{Pair, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, NodeSettings};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::{enter, wait};

#[test]
fn ready_waits_until_a_slow_server_passes_its_checks() -> Result<()> {
    enter::lab(|| {
        let (pair, address) = (Pair::build()?, "10.1.0.11:8090");
        let server = Health::start("backend1", address.parse()?)?;
        let more = format!(
            "[[service]]\nname = \"app\"\nlisten = [\"{VIP}:81\"]\n\
             [service.check]\ntype = \"http\"\ninterval = \"500ms\"\nrise = 3\n\
             [[service.server]]\nname = \"app1\"\naddress = \"{address}\"\n"
        );
        let cluster = ClusterSettings { more, ..ClusterSettings::default() };
        let all = CygnetPair::start_on(pair, &NodeSettings::pair(), &cluster)?;
        let lb1 = all.node("lb1")?;
        let app1 = || Ok::<_, anyhow::Error>(lb1.get("/v1/servers?service=app")?["servers"][0].take());
        for name in [&["app", "app1"][..], &[address], &["app1"]] {
            let run =
                |verb: &str, option: &str| lb1.command(&[&["server", verb][..], name, &[option]].concat());
            ensure!(run("drain", "--yes")?.status.success());
            server.set_status(503)?;
            wait::until(LIMIT, "the checks to fail", || {
                Ok((app1()?["check"]["state"] == "down").then_some(()))
            })?;
            let early = run("ready", "--wait=1s")?;
            ensure!(
                early.status.code() == Some(7) && String::from_utf8_lossy(&early.stderr).contains("503"),
                "{early:?}"
            );
            server.set_status(200)?;
            let waited = run("ready", "--wait=20s")?;
            ensure!(waited.status.success() && app1()?["health"] == "up", "{waited:?}");
        }
        Ok(())
    })
}

#[test]
fn ready_does_not_trust_a_check_from_before_the_restart() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        let checked = Health::start("backend1", "10.1.0.11:8090".parse()?)?;
        let unchecked = Health::start("backend1", "10.1.0.11:8091".parse()?)?;
        // No regular check follows the first one during this test.
        let more = format!(
            "[[service]]\nname = 'checked'\nlisten = ['{VIP}:81']\nservers = ['10.1.0.11:8090']\n\
             check = {{ type = 'http', interval = '10m' }}\n\
             [[service]]\nname = 'unchecked'\nlisten = ['{VIP}:82']\nservers = ['10.1.0.11:8091']\n"
        );
        let cluster = ClusterSettings { more, ..ClusterSettings::default() };
        let all = CygnetPair::start_on(pair, &NodeSettings::pair(), &cluster)?;
        let lb1 = all.node("lb1")?;
        for (server, service, address) in
            [(checked, "checked", "10.1.0.11:8090"), (unchecked, "unchecked", "10.1.0.11:8091")]
        {
            let run = |verb: &str, option: &str| lb1.command(&["server", verb, address, option]);
            let listed = || {
                Ok::<_, anyhow::Error>(
                    lb1.get(&format!("/v1/servers?service={service}"))?["servers"][0].take(),
                )
            };
            let drain = || {
                ensure!(run("drain", "--yes")?.status.success());
                wait::until(LIMIT, "the drain", || Ok((listed()?["health"] == "drained").then_some(())))
            };
            wait::until(LIMIT, "the first check", || {
                Ok((listed()?["last_result"]["passed"] == true).then_some(()))
            })?;
            drain()?;
            let alive = run("ready", "--wait=30s")?;
            ensure!(alive.status.success(), "{alive:?}");

            drain()?;
            drop(server);
            let dead = run("ready", "--wait=3s")?;
            ensure!(dead.status.code() == Some(7), "{dead:?}");
        }
        Ok(())
    })
}
