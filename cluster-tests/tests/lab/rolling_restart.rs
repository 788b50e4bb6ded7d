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
