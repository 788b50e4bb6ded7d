//! The status page in Chromium, before a real pair. `make page-check` installs the tools and runs these tests.

mod stage;
mod tab;

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cygnet_lab::cpu::Sample;
use cygnet_lab::figures::{figure, is_benchmark};
use cygnet_lab::pair::{CLIENT, VIP};
use cygnet_lab::peers::cygnet::api;
use cygnet_lab::spread::{Cluster, Load, Mode, Settings};
use cygnet_lab::{command, enter, inside, wait};
use stage::{SHOP, Stage};
use tab::{DESKTOP, PHONE, Tab};

use crate::why::{self, CUSTOMER};

/// On an idle machine, the page shows a fault within this time.
const SOON: Duration = Duration::from_secs(2);
/// The most CPU time that the page may need to react to a key.
const REACTION_MAX: Duration = Duration::from_millis(300);
const ALL_UP: &str = "All 21 services are up";
const SHOP_DOWN: &str = "1 of 21 services is down: shop";
const MARKUP: &str = "<img src=x onerror=alert(1)>";

fn start() -> Result<Stage> {
    Stage::start(&stage::twenty_one_services(&stage::certificate("webmail.pem")?))
}

/// Opens the page, and waits until all is well and clients are counted.
fn open(node: &str) -> Result<Tab> {
    let mut tab = Tab::open(node)?;
    tab.wait_for(".verdict.good h1", ALL_UP)?;
    tab.wait_for_traffic()?;
    Ok(tab)
}

/// Checks that there is one card of trouble, and that it has these texts.
fn has_one_card(tab: &mut Tab, texts: &[&str]) -> Result<()> {
    for text in texts {
        tab.wait_for(".incident", text)?;
    }
    tab.wait_until("document.querySelectorAll('.incident').length === 1")
}

#[test]
#[ignore = "make page-check"]
fn the_standby_shows_the_whole_healthy_cluster_without_red_in_any_view() -> Result<()> {
    enter::lab(|| {
        let _stage = start()?;
        let mut tab = open("lb2")?;
        tab.wait_for(".node", "lb1 Active www 192.0.2.100")?;
        tab.wait_for(".node", "lb2 Standby")?;
        let views = [
            ("all-well", "#/", "Latest events"),
            ("services", "#/services?q=redis", "Other role"),
            ("service", "#/services/www", "passed in"),
            ("traffic", "#/traffic", "192.0.2.10 through lb1"),
            ("certificates", "#/certificates", "in 89 days"),
            ("events", "#/events?q=vip", "vip www"),
        ];
        for (name, fragment, text) in views {
            tab.go(fragment)?;
            tab.wait_for("main", text)?;
            let trouble = tab.texts(":is(.bad, .warn):not(.events *)")?;
            ensure!(trouble.is_empty(), "{name}: {trouble:?}");
            tab.audit(name)?;
        }
        tab.close()
    })
}

#[test]
#[ignore = "make page-check"]
fn one_dead_service_is_named_soon_and_listed_first() -> Result<()> {
    enter::lab(|| {
        let _stage = start()?;
        let mut tab = open("lb1")?;
        stage::stop_machines(&SHOP)?;
        let stopped = Instant::now();
        tab.wait_for(".verdict.bad h1", SHOP_DOWN)?;
        let took = stopped.elapsed();
        figure("page: a dead service is shown after", &format!("{} ms", took.as_millis()));
        has_one_card(
            &mut tab,
            &["2 servers of shop are down", "10.2.9.1:8000, 10.2.9.2:8000", "Start or repair"],
        )?;
        tab.wait_for("tbody:first-of-type .server", "shop2 10.2.9.2:8000 Down")?;
        ensure!(tab.browser.value("document.title")? == format!("{SHOP_DOWN} · lab"));
        tab.audit("service-down")?;
        tab.go("#/services?trouble=1")?;
        ensure!(tab.texts(".service a")? == ["shop"]);
        tab.go("#/services/shop")?;
        tab.audit("service-down-shop")?;
        ensure!(!is_benchmark() || took <= SOON, "the fault was shown after {took:?}");
        tab.close()
    })
}

#[test]
#[ignore = "make page-check"]
fn a_dead_node_is_one_card_and_its_address_is_shown_on_the_survivor() -> Result<()> {
    enter::lab(|| {
        let mut stage = start()?;
        let mut tab = open("lb2")?;
        stage.cluster.node_mut("lb1")?.kill()?;
        tab.wait_for(".verdict.warn h1", &format!("{ALL_UP}, but node lb1 is unreachable"))?;
        tab.wait_for(".node", "lb2 Active www 192.0.2.100")?;
        tab.wait_for(".meter", "Nodes 1 unreachable 1 healthy")?;
        tab.wait_for(".node.bad", "No current figures")?;
        has_one_card(&mut tab, &["no quorum", "no standby", "systemctl status cygnet"])?;
        tab.audit("dead-node")?;
        tab.wait_for(".events li", "vip www: lb2 is active, and holds 192.0.2.100 on eth0 lb1 has died")?;
        tab.go("#/traffic")?;
        tab.wait_for(".marks .takeover", "lb2 took over vip www")?;
        tab.wait_until("document.querySelectorAll('.chart .mark.takeover').length >= 4")?;
        tab.close()
    })
}

#[test]
#[ignore = "make page-check"]
fn errors_colour_their_figure_but_the_banner_follows_the_verdict() -> Result<()> {
    enter::lab(|| {
        let stage = Stage::start(&stage::site_with_rules("hunter2"))?;
        let mut tab = Tab::open("lb1")?;
        tab.wait_for(".verdict.good h1", "Both services are up")?;
        let errors = stage::keep_requesting("/error")?;
        tab.wait_until("!!document.querySelector('.tile.bad')")?;
        tab.wait_for(".verdict.good h1", "Both services are up")?;
        tab.wait_for(".service", "clients served")?;
        ensure!(stage.cluster.node("lb1")?.get("/v1/status")?["verdict"] == "OK");
        tab.audit("errors")?;

        drop(errors);
        let _orders = stage::keep_requesting("/orders")?;
        tab.go("#/services/orders")?;
        tab.wait_for(".evidence", "0 of 1 clients served (")?;
        tab.wait_until("parseFloat(document.querySelector('.chart .key.errors b')?.innerText) > 0")?;
        tab.audit("all-fail")?;
        tab.close()
    })
}

#[test]
#[ignore = "make page-check"]
fn rules_changes_and_notable_events_are_shown_without_secrets() -> Result<()> {
    const SECRET: &str = "hunter2";
    const ROUTINE: &str = "lb1 listens for the other nodes";
    enter::lab(|| {
        let stage = Stage::start(&stage::site_with_rules(SECRET))?;
        let mut tab = Tab::open("lb1")?;
        tab.wait_for(".events", "cygnet config apply")?;
        ensure!(!tab.texts(".events")?.concat().contains(" leads the cluster"));
        tab.go("#/events")?;
        tab.wait_for(".events", ROUTINE)?;
        tab.wait_for(".events", " leads the cluster")?;

        tab.go("#/services/orders")?;
        tab.wait_for(".title", "HTTP · via www")?;
        tab.browser.value("document.querySelector('.title p a').click()")?;
        tab.wait_for(".rules tr", "path is below /orders")?;
        ensure!(tab.texts(".rules a")? == ["orders"]);
        let stats = stage.cluster.node("lb1")?.get("/v1/stats?service=www")?.to_string();
        ensure!(stats.contains("X-Token") && !stats.contains(SECRET), "{stats}");

        tab.wait_until("!!document.querySelector('.chart')")?;
        let lb1 = stage.cluster.node("lb1")?;
        let text = String::from_utf8(lb1.command(&["config", "show"])?.stdout)?;
        lb1.force_apply(&text.replace("/old", "/older"))?;
        tab.wait_for(".rules tr", "path is below /older")?;
        tab.wait_for(".marks .config", "configuration v3 was applied")?;
        tab.audit("rules")?;
        tab.close()
    })
}

#[test]
#[ignore = "make page-check"]
fn a_service_shows_its_failures_and_one_client_with_markup_as_text() -> Result<()> {
    /// Markup that fits into a request line, and into a host.
    const PATH: &str = "/error/<svg/onload=alert(1)>";
    const HOST: &str = "&lt;b&gt;shop";
    enter::lab(|| {
        let all = why::start("")?;
        ensure!(why::curl("www", &format!("{PATH}?hunter2"), &[])? == "500");
        ensure!(why::curl("www", "/orders/7", &[])? == "503");
        ensure!(why::curl("www", "/search", &[])? == "200");
        why::curl("www", "/", &["--http1.1", "-H", &format!("Host: {HOST}")])?;
        let mut tab = Tab::open("lb2")?;
        tab.go("#/services/www")?;
        tab.wait_for(
            ".failures tr",
            &format!("{CUSTOMER} through lb1 GET {PATH} www.example.org 500 server www1"),
        )?;
        tab.wait_for(".failures tr", "503 rule 1 of www, server orders1 cannot connect to the server")?;

        all.node("lb1")?.json(&["ban", "add", CUSTOMER, "--for", "1h", "--comment", MARKUP])?;
        tab.tab_to("Client address or network")?;
        tab.browser.type_text(CUSTOMER)?;
        tab.browser.press("Enter")?;
        tab.wait_for(".findings li", MARKUP)?;
        tab.wait_for(".findings li", "has reached request_rate 1/1h of policy 2")?;
        tab.wait_for(".findings li", "gets server www1")?;
        tab.wait_for(".failures tr", HOST)?;
        ensure!(tab.texts(":is(.failures, .findings) :is(img, svg, b)")?.is_empty());
        ensure!(!tab.texts("body")?.concat().contains("hunter2"));
        tab.audit("failures")?;
        tab.go("#/services/www?client=192.0.2.77")?;
        tab.wait_for(".findings li", "Not banned")?;
        tab.wait_for(".empty", "No failure is remembered.")?;
        tab.close()?;

        // The refusal of a search is an error in the console, which `close` would not accept.
        let mut tab = Tab::open("lb2")?;
        tab.go(&format!("#/services/www?client={MARKUP}"))?;
        tab.wait_for(".empty", "is no address or network")?;
        ensure!(tab.texts("main img")?.is_empty());
        Ok(())
    })
}

#[test]
#[ignore = "make page-check"]
fn three_nodes_each_get_a_line_on_a_phone_and_on_a_desktop() -> Result<()> {
    /// Whether the line of each node ends at that node.
    const ARE_WIRED: &str = "[...document.querySelectorAll('.node')].filter((node, index) => {
        const wire = document.querySelectorAll('.wires path')[index], box = node.getBoundingClientRect();
        if (!wire) return getComputedStyle(node, '::before').borderBottomStyle === 'solid';
        const end = wire.getPointAtLength(1000).matrixTransform(wire.getScreenCTM());
        return end.x > box.left && end.x < box.right && Math.abs(end.y - box.top) < 2;
    }).length === 3";
    enter::lab(|| {
        let cluster = Cluster::start(Settings::new(Mode::Holder))?;
        let _load = Load::start(&cluster)?;
        let mut tab = Tab::open("lb1")?;
        tab.wait_for_traffic()?;
        for size in [PHONE, DESKTOP] {
            tab.browser.look(size, false)?;
            tab.wait_until(ARE_WIRED)?;
            tab.save_picture(&format!("three-nodes-{}", size.0))?;
        }
        tab.check_layout("three-nodes")?;
        tab.close()
    })
}

#[test]
#[ignore = "make page-check"]
fn two_primaries_are_one_card() -> Result<()> {
    enter::lab(|| {
        let stage = start()?;
        let mut tab = open("lb1")?;
        stage::replicate(&["no", "one"])?;
        tab.wait_for("h1", &format!("{ALL_UP}, but redis has more than one primary"))?;
        has_one_card(&mut tab, &["clients stay with redis1", "demote the wrong one"])?;
        tab.wait_for("tbody:first-of-type .server", "redis2 10.1.0.12:6379 Second primary")?;
        tab.audit("two-primaries")?;
        report_cost(&stage, tab, "46")
    })
}

#[test]
#[ignore = "make page-check"]
fn with_2000_servers_41_dead_machines_are_one_card_and_search_stays_fast() -> Result<()> {
    enter::lab(|| {
        let stage = Stage::start(&stage::large_cluster())?;
        let mut tab = Tab::open("lb1")?;
        tab.wait_for(".meter", "2,000 healthy")?;
        stage::stop_machines(&(0..41).map(|n| stage::machine(100 + n * 5)).collect::<Vec<_>>())?;
        tab.wait_for("h1", "All 250 services are up, but all servers on 41 machines are down")?;
        tab.wait_for(".meter", "164 down")?;
        has_one_card(&mut tab, &["and 38 more", "cygnet server list --failed"])?;
        tab.wait_for_traffic()?;
        tab.audit("large")?;

        tab.go("#/services")?;
        // Each of these searches replaces all rows.
        let searches = ["customer-2", "customer-1", "", "customer-2", ""];
        let mut times = searches.into_iter().map(|text| tab.time_search(text)).collect::<Result<Vec<_>>>()?;
        times.sort();
        let median = times[times.len() / 2];
        figure("page: a search among 2,000 servers takes", &format!("{} ms of CPU time", median.as_millis()));
        tab.go("#/services?q=customer-249")?;
        ensure!(tab.texts(".server")?.len() == 8);
        ensure!(median < REACTION_MAX, "a search takes {median:?}");
        report_cost(&stage, tab, "2,000")
    })
}

/// Closes the page, and reports the CPU time that its overview has cost lb1.
fn report_cost(stage: &Stage, mut tab: Tab, servers: &str) -> Result<()> {
    /// Two steps of the node's history.
    const PERIOD: Duration = Duration::from_secs(20);
    let pid = stage.cluster.node("lb1")?.process.pid();
    let percent = || {
        let before = Sample::alone(pid);
        std::thread::sleep(PERIOD);
        100.0 * Duration::from_nanos(Sample::alone(pid).since(&before)).div_duration_f64(PERIOD)
    };
    tab.go("#/")?;
    let with_page = percent();
    tab.close()?;
    let shares = format!("{with_page:.1} % of a core with an open page, {:.1} % without", percent());
    figure(&format!("page: a node with {servers} servers uses"), &shares);
    Ok(())
}

#[test]
#[ignore = "make page-check"]
fn the_keyboard_reaches_search_services_and_graphs_and_updates_keep_the_focus() -> Result<()> {
    enter::lab(|| {
        let _stage = start()?;
        let mut tab = open("lb1")?;
        tab.tab_to("Services")?;
        tab.browser.press("Enter")?;
        tab.wait_for("h1", "Services")?;
        tab.tab_to("shop")?;
        // The row of the focused link moves to the top.
        stage::stop_machines(&SHOP)?;
        tab.wait_for("tbody:first-of-type .service", "shop")?;
        ensure!(tab.browser.value("document.activeElement.innerText")? == "shop");

        tab.browser.press("/")?;
        tab.browser.type_text("10.2.1.3")?;
        tab.wait_until("document.querySelectorAll('.server').length === 1")?;
        ensure!(tab.browser.value("location.hash")? == "#/services?q=10.2.1.3");
        tab.tab_to("api")?;
        tab.browser.press("Enter")?;
        tab.wait_for("h1", "api")?;
        tab.wait_until("document.querySelector('[role=slider]')?.ariaValueMax > 0")?;
        tab.tab_to("Requests over time")?;
        tab.browser.press("ArrowLeft")?;
        tab.wait_until("document.querySelectorAll('.chart time').length === 4")?;
        tab.browser.value("history.back()")?;
        tab.wait_until("document.getElementById('search')?.value === '10.2.1.3'")?;
        tab.close()
    })
}

#[test]
#[ignore = "make page-check"]
fn hostile_and_long_names_are_shown_as_text() -> Result<()> {
    enter::lab(|| {
        let stage = Stage::start(&stage::twenty_one_services(&stage::certificate(MARKUP)?))?;
        let mut tab = open("lb1")?;
        stage.cluster.node("lb1")?.json(&["server", "drain", "www1", "--comment", MARKUP, "--yes"])?;
        for fragment in
            ["#/", "#/services/www", "#/certificates", "#/events", &format!("#/services/{MARKUP}")]
        {
            tab.go(fragment)?;
            tab.wait_for("main", MARKUP)?;
            ensure!(tab.texts("img")?.is_empty(), "{fragment}");
        }
        // A node refuses such names, so they are put into its responses.
        stage::stop_machines(&SHOP)?;
        let name = format!("{MARKUP}{}", "w".repeat(63 - MARKUP.len()));
        tab.browser.value(&format!(
            "Response.prototype.json = async function () {{
                return JSON.parse((await this.text()).replace(/\\b(lab|lb2|www|shop)(?=\\d?\\b)/g, {name:?}));
            }}"
        ))?;
        for (picture, fragment) in [("hostile", "#/"), ("hostile-services", "#/services?q=img")] {
            tab.go(fragment)?;
            tab.wait_for(".service.is-down", &name)?;
            ensure!(tab.texts("img")?.is_empty(), "{fragment}");
            tab.check_layout(picture)?;
        }
        tab.close()
    })
}

#[test]
#[ignore = "make page-check"]
fn the_page_outlasts_an_upgrade_and_turns_grey_while_its_node_is_dead() -> Result<()> {
    const POINTS: &str = "Number(document.querySelector('[role=slider]')?.ariaValueMax)";
    enter::lab(|| {
        let mut stage = start()?;
        let mut tab = open("lb1")?;
        tab.go("#/traffic")?;
        tab.wait_until(&format!("{POINTS} >= 2"))?;
        let before = tab.browser.value(POINTS)?;
        stage.cluster.node("lb1")?.json(&["upgrade"])?;
        wait::holds_for(Duration::from_secs(8), "the graph has its points", || {
            Ok(tab.browser.value(&format!("{POINTS} >= {before}"))? == true)
        })?;
        tab.wait_until(&format!("{POINTS} > {before} && !document.querySelector('.stale')"))?;
        drop(tab);

        let mut tab = open("lb2")?;
        stage.cluster.node_mut("lb2")?.kill()?;
        tab.wait_for(".verdict.bad", "No response from lb2")?;
        tab.wait_for(".verdict", "open the page of lb1")?;
        tab.wait_for(".stale .node", "lb2 Unknown")?;
        tab.audit("own-node-dead")?;
        stage.cluster.restart("lb2")?;
        tab.wait_for(".verdict.good h1", ALL_UP)?;
        tab.wait_until("!document.querySelector('.stale')")?;
        // The browser itself logs each request that fails.
        let mut errors = tab.browser.errors()?;
        errors.retain(|error| !error.contains("net::ERR_"));
        ensure!(errors.is_empty(), "{errors:#?}");
        Ok(())
    })
}

#[test]
#[ignore = "make page-check"]
fn a_static_site_shows_its_directory_and_its_traffic() -> Result<()> {
    enter::lab(|| {
        let root = format!("{}/htdocs", enter::FILES);
        std::fs::create_dir_all(&root)?;
        std::fs::write(format!("{root}/index.html"), "home")?;
        let _stage = Stage::start(&format!(
            "[[site]]\nname = 'www'\nnames = ['*.example.org']\ntls = false\nrule = [{{ files = '{root}' }}]\n"
        ))?;
        let mut tab = Tab::open("lb1")?;
        tab.wait_for(".service", "www Site · :80 Up")?;
        tab.wait_for(".service", &format!("Static files {root}"))?;
        tab.go("#/services/www")?;
        tab.wait_for(".title code", &root)?;
        tab.wait_until("parseFloat(document.querySelector('.chart:last-child .key b')?.innerText) > 0")?;
        ensure!(tab.texts(".chart h3")? == ["Requests", "Errors", "Traffic"]);
        tab.audit("static-site")?;
        tab.close()
    })
}

#[test]
#[ignore = "make page-check"]
fn one_machine_is_not_called_a_cluster() -> Result<()> {
    /// Gives each status the shape of an empty standalone node's.
    const STANDALONE: &str = "{
        const parse = Response.prototype.json;
        Response.prototype.json = async function () {
            const body = await parse.call(this);
            if (!body.members) return body;
            const members = body.members.slice(0, 1);
            return { ...body, members, cluster: 'cygnet', vips: [], services: [] };
        };
        true
    }";
    enter::lab(|| {
        let _stage = start()?;
        let mut tab = open("lb1")?;
        tab.browser.value(STANDALONE)?;
        tab.wait_for("h1", "The machine is healthy")?;
        ensure!(tab.texts(".brand")? == ["Cygnet"]);
        tab.close()
    })
}

#[test]
#[ignore = "make page-check"]
fn the_page_works_below_a_path_of_a_proxy() -> Result<()> {
    enter::lab(|| {
        let _stage = start()?;
        let proxy = format!(
            "listen 127.0.0.1:8080; location /lb/ {{ proxy_pass http://unix:{}:/; }}",
            api("lb1").display()
        );
        let _proxy = stage::start_nginx("proxy", Command::new("nginx"), &proxy)?;
        let mut tab = Tab::open_url("http://127.0.0.1:8080/lb/#/services/redis")?;
        tab.wait_for(".server", "redis1")?;
        tab.close()
    })
}

#[test]
#[ignore = "make page-check"]
fn the_page_on_the_virtual_address_logs_in_and_follows_a_failover() -> Result<()> {
    enter::lab(|| {
        let hash = command::run("openssl", &["passwd", "-6", "secret"])?;
        let port = format!(
            "[page]\nlisten = [\"0.0.0.0:8404\"]\ntls = false\nusers = {{ anna = {:?} }}\n",
            hash.trim()
        );
        let services = stage::twenty_one_services(&stage::certificate("webmail.pem")?);
        let mut stage = Stage::start(&(services + &port))?;
        let mut tab = inside::call(CLIENT, || Tab::open_url(&format!("http://anna:secret@{VIP}:8404/")))?;
        tab.wait_for("h1", ALL_UP)?;
        tab.wait_for_traffic()?;
        tab.go("#/traffic")?;
        let errors = tab.browser.errors()?;
        ensure!(errors.is_empty(), "{errors:#?}");
        stage.cluster.node_mut("lb1")?.kill()?;
        tab.wait_for(".live", "Live from lb2")?;
        tab.wait_for(".verdict-line", "node lb1 is unreachable")
    })
}

#[test]
#[ignore = "make screenshot"]
fn screenshot_for_the_manual() -> Result<()> {
    /// The small graphs cover five minutes.
    const TRAFFIC_FOR: Duration = Duration::from_secs(300);
    enter::lab(|| {
        let _stage = start()?;
        std::thread::sleep(TRAFFIC_FOR);
        let mut tab = open("lb1")?;
        stage::stop_machines(&SHOP)?;
        tab.wait_for("h1", SHOP_DOWN)?;
        tab.wait_until("/^100/.test(document.querySelector('.service .number .bad')?.innerText)")?;
        tab.browser.look((DESKTOP.0, 1000), false)?;
        has_one_card(&mut tab, &["2 servers of shop are down"])?;
        tab.save_picture("page")
    })
}
