use cygnet_base::vip::auth::WINDOW_S;
use cygnet_netlink::wire::trailer::{KEY_BYTES_MAX, KEY_BYTES_MIN};
use humantime::format_duration;

use super::*;
use crate::limits;
use crate::model::{DEFAULT_IDLE_TIMEOUT, DEFAULT_UDP_IDLE_TIMEOUT};
use crate::parse::{vip, vip_route};
use crate::reference::manual::{Entry, tables};

/// A page of the reference of the keys.
fn page(name: &str) -> String {
    let path = format!("{}/../../docs/reference/keys/{name}.md", env!("CARGO_MANIFEST_DIR"));
    std::fs::read_to_string(&path).expect(&path)
}

/// The pages in the order of the tables, after the overview.
fn all_pages() -> String {
    let names = ["README", "defaults"].into_iter().chain(tables().into_iter().map(|table| table.path));
    names.map(page).collect()
}

#[test]
fn the_complete_examples_of_the_manual_are_valid() {
    let pages = page("README") + &page("defaults");
    let examples: Vec<&str> =
        pages.split("```toml\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    assert!(examples.len() > 2, "{}", examples.len());
    assert_eq!((file_kind(examples[0]), file_kind(examples[1])), (FileKind::Node, FileKind::Cluster));
    let node = parse_node(examples[0], "node.toml").unwrap();
    let cluster = parse_cluster(examples[1], "cluster.toml").unwrap();
    assert_eq!(check_against_node(&node, &cluster), []);
    let vip = examples[1].split("[[service]]").next().unwrap();
    for example in &examples[2..] {
        let cluster =
            parse_cluster(&format!("{vip}{example}"), "page").map_err(|problems| printed(&problems)).unwrap();
        assert_eq!(check_against_node(&node, &cluster), [], "{example}");
    }
}

#[test]
fn each_deployment_in_the_examples_folder_is_valid() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples");
    let node = std::fs::read_to_string(format!("{folder}/pair/lb1/node.toml")).unwrap();
    let node = parse_node(&node, "node.toml").unwrap();
    let index = std::fs::read_to_string(format!("{folder}/README.md")).unwrap();
    let mut read = 0;
    for entry in std::fs::read_dir(folder).unwrap() {
        let entry = entry.unwrap();
        let deployment = entry.file_name().into_string().unwrap();
        if deployment == "README.md" {
            continue;
        }
        assert!(index.contains(&format!("[{deployment}](")), "examples/README.md lacks {deployment}");
        let file = entry.path().join("cluster.toml");
        let name = file.display().to_string();
        let text = std::fs::read_to_string(&file).unwrap();
        let cluster = parse_cluster(&text, &name).map_err(|problems| printed(&problems)).unwrap();
        assert_eq!(check_against_node(&node, &cluster), [], "{name}");
        read += 1;
    }
    assert!(read >= 13, "{read}");
}

#[test]
fn each_table_has_a_page() {
    for table in tables() {
        assert!(page(table.path).contains(&format!("<!-- generated: {} -->", table.path)), "{}", table.path);
    }
}

/// `scripts/package/man.sh` follows these links to assemble cygnet-config(5).
#[test]
fn the_overview_links_to_the_page_of_each_table() {
    let overview = page("README");
    for name in tables().iter().map(|table| table.path).chain(["defaults"]) {
        assert!(overview.contains(&format!("]({name}.md)")), "no link to {name}.md");
    }
}

#[test]
fn the_manual_links_to_each_page_that_it_names() {
    assert_eq!(all_pages().lines().find(|line| line.contains("docs/")), None);
}

#[test]
fn each_entry_has_a_summary_its_values_and_an_example_of_its_key() {
    for entry in tables().iter().flat_map(|table| &table.entries) {
        let Entry { path, summary, example, .. } = entry;
        assert!(summary.ends_with('.') && !summary.contains(". "), "{path}: one sentence, not {summary}");
        let key = path.rsplit('.').next().unwrap();
        let is_table = example.contains(&format!("[{}]", path.replace("NAME", "www"))) || key == "keys";
        assert!(is_table || example.contains(&format!("{key} = ")), "{path}: the example lacks the key");
        assert!(is_table || entry.facts.iter().any(|(label, _)| *label == "Values"), "{path}: no values");
    }
}

const NODE_HEAD: &str = "name = 'lb1'\n";
const NODE_CLUSTER: &str = "[cluster]\nname = 'demo'\naddress = '10.0.0.1:7300'\n";
const VIP: &str = "[[vip]]\nname = 'www'\nprotocol = 'vrrp3'\nid = 51\nmode = 'hold'\n";
const ADDRESS: &str = "address = '192.0.2.100'\n";
const SERVER: &str = "[[service.server]]\nname = 'first'\naddress = '10.1.0.10:80'\n";

/// Node files into which the examples of a table are inserted, at `@`. An example must be valid in one of them.
pub(super) fn node_contexts(table: &str) -> Vec<String> {
    let node = format!("{NODE_HEAD}{NODE_CLUSTER}");
    let insecure = format!("{NODE_HEAD}[cluster]\nname = 'demo'\ninsecure = true\n");
    let member =
        |id| format!("[[cluster.member]]\nid = {id}\nname = 'lb{id}'\naddress = '10.0.0.{id}:7300'\n");
    match table {
        "node" => vec![format!("{NODE_HEAD}@{NODE_CLUSTER}"), format!("{NODE_HEAD}@")],
        "cluster" => vec![format!("{node}@"), format!("{insecure}@")],
        "cluster.member" => vec![format!("{insecure}{}{}@", member(1), member(2))],
        "vip.NAME" => vec![format!("{node}[vip.www]\n@")],
        "roles" | "storage" => vec![format!("{node}[{table}]\n@")],
        "remote" => vec![format!("{node}[remote]\nlisten = '10.0.0.1:7301'\nreaders = ['anna']\n@")],
        _ => Vec::new(),
    }
}

/// Cluster files into which the examples of a table are inserted, at `@`. An example must be valid in one of them.
pub(super) fn cluster_contexts(table: &str) -> Vec<String> {
    let vip = format!("{VIP}{ADDRESS}");
    let acl = |name| format!("[[acl]]\nname = '{name}'\nentries = ['permit 10.0.0.0/8']\n");
    let acls = ["customers", "front-balancers", "unused-addresses"].map(acl).concat();
    let no_listener = format!("{vip}{acls}[[service]]\nname = 'web'\n");
    let service = format!("{no_listener}listen = ['192.0.2.100:80']\n");
    let route = "[[service.route]]\nnames = ['a.example.org']\nservice = 'mail'\n";
    let mail = format!("[[service]]\nname = 'mail'\nlisten = ['192.0.2.100:25']\n{SERVER}");
    let tls = "[service.tls]\ncertificate = '/etc/cygnet/web.crt'\n";
    let dsr = format!("{no_listener}{SERVER}[service.dsr]\naddress = '192.0.2.80'\n");
    let by_request = format!("{service}{SERVER}[service.http]\nbalance = 'request'\n");
    let api =
        format!("[[service]]\nname = 'api'\nlisten = ['192.0.2.100:81']\nhttp.balance = 'request'\n{SERVER}");
    let hook = "[[hook]]\nname = 'chat'\nevents = ['alert']\n";
    match table {
        "vip" => {
            let partner = vip.replace("www", "inside").replace("51", "52").replace(".100", ".102");
            vec![format!("{vip}@"), format!("{VIP}@"), format!("{vip}@{partner}sync_group = 'edge'")]
        }
        "vip.auth" | "vip.auth.keys" => {
            vec![format!("{vip}[vip.auth]\nkeys = [{{ id = 1, file = '/key' }}]\n@")]
        }
        "vip.routes" => vec![format!("{vip}[[vip.routes]]\nto = '10.0.0.0/8'\n@")],
        "vip.check" => {
            vec![format!("{vip}[vip.check]\naddress = '127.0.0.1:53'\n@"), format!("{vip}[vip.check]\n@")]
        }
        "service" => vec![
            format!("{service}@{SERVER}{mail}"),
            format!("{no_listener}@{SERVER}"),
            format!("{service}http.balance = 'request'\n@{SERVER}"),
        ],
        "service.server" => vec![format!("{service}http.balance = 'request'\n[service.check]\n{SERVER}@")],
        "service.server.tls" | "service.check" => vec![format!("{service}{SERVER}[{table}]\n@")],
        "service.tls" => vec![format!("{service}{SERVER}{tls}@")],
        "service.route" => vec![format!("{service}{route}@{mail}")],
        "service.http" => {
            vec![
                format!("{service}{SERVER}{tls}[service.http]\n@"),
                format!("{service}{SERVER}{tls}[service.http]\nbalance = 'request'\n@"),
                format!("{service}[service.http]\n@"),
                format!("{by_request}@{api}"),
                format!("{}@", by_request.replace("listen", "algorithm = 'header-hash'\nlisten")),
            ]
        }
        "service.rule" => vec![
            format!("{by_request}[[service.rule]]\npath = '/x'\n@{api}"),
            format!("{by_request}[[service.rule]]\npath = '/x'\nrespond = 403\n@"),
            format!("{by_request}[[service.rule]]\npath = '/x'\nservers = ['10.1.0.10:80']\n@"),
        ],
        "service.policy" => {
            vec![format!("{by_request}[[service.policy]]\nresponse_headers = {{ A = 'b' }}\n@{api}")]
        }
        "site" => {
            vec![format!("{vip}[[site]]\nnames = ['a.test']\nservers = ['10.1.0.10:80']\ntls = false\n@")]
        }
        "service.dsr" => vec![format!("{dsr}vip = 'www'\n@"), format!("{dsr}@")],
        "page" => {
            let page = format!("{acls}[page]\nlisten = '0.0.0.0:8404'\ntls = false\n");
            vec![format!("{page}@"), format!("{page}public = true\n@")]
        }
        "acme" => vec!["[[acme]]\n@".to_owned()],
        "acl" => vec![format!("{}@", acl("office"))],
        "dns" => vec![format!("{service}{}[dns]\n@", SERVER.replace("10.1.0.10", "app.example.org"))],
        "hook" => vec![
            format!("{hook}url = 'https://example.org/'\n@"),
            format!("{hook}@"),
            format!("{service}{SERVER}{hook}url = 'https://example.org/'\n@"),
            format!(
                "{vip}[[site]]\nnames = ['mail.example.org']\nservers = ['10.1.0.10:80']\n\
                 [[hook]]\nname = 'mail'\ncommand = ['/bin/true']\n@"
            ),
        ],
        _ => Vec::new(),
    }
}

/// Inserts an example into a context. The example's keys replace those of the table that it is inserted into.
pub(super) fn insert(context: &str, example: &str) -> String {
    let (before, after) = context.split_once('@').unwrap();
    let (earlier, table) = before.split_at(before.rfind("\n[").map_or(0, |at| at + 1));
    let key = |line: &str| line.split_once(" = ").map(|(key, _)| key.to_owned());
    let replaced: Vec<_> =
        example.lines().take_while(|line| !line.starts_with('[')).filter_map(key).collect();
    let kept = table.lines().filter(|line| key(line).is_none_or(|key| !replaced.contains(&key)));
    format!("{earlier}{}\n{example}\n{after}", kept.collect::<Vec<_>>().join("\n"))
}

#[test]
fn the_example_of_each_key_is_valid_in_its_table() {
    let node = parse_node(NODE, "node.toml").unwrap();
    let mut failures = Vec::new();
    for table in tables() {
        let (nodes, clusters) = (node_contexts(table.path), cluster_contexts(table.path));
        for Entry { path, example, .. } in &table.entries {
            let in_node = nodes.iter().map(|context| parse_node(&insert(context, example), "node").err());
            let in_cluster = clusters.iter().map(|context| refusals(&node, &insert(context, example)));
            if let Some(problems) = in_node.chain(in_cluster).collect::<Option<Vec<_>>>() {
                failures.push(format!("{path}:\n{}", printed(&problems.concat())));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// The errors of a cluster file, or else its mistakes; `None` if it is accepted.
fn refusals(node: &model::NodeConfig, text: &str) -> Option<Vec<Problem>> {
    let mut found = match parse_cluster_for(node, text, "cluster") {
        Ok(cluster) => findings(&cluster),
        Err(problems) => return Some(problems),
    };
    found.retain(|finding| finding.kind != finding::Kind::Fact);
    (!found.is_empty()).then(|| found.into_iter().map(|finding| finding.problem).collect())
}

#[test]
fn the_manual_states_the_limits_of_the_code() {
    let pages = all_pages();
    let seconds = |window: &u16| format!("{window} s");
    let limits = [
        ("# Configuration keys", format!("at most {} MiB", TEXT_BYTES_MAX >> 20)),
        ("# Configuration keys", format!("1 to {NAME_BYTES_MAX} letters")),
        ("`api`", format!("at most {SOCKET_PATH_BYTES_MAX} bytes")),
        ("`workers`", format!("1 to {WORKERS_MAX}\n")),
        ("`[[cluster.member]]`", format!("at most {MEMBERS_MAX}.")),
        ("`[[vip]]`", format!("at most {VIPS_MAX} ")),
        ("`vip.addresses`", format!("1 to {ADDRESSES_MAX} addresses")),
        ("`vip.unadvertised`", format!("at most {} addresses", vip::UNADVERTISED_MAX)),
        ("`[[vip.routes]]`", format!("at most {} routes", vip_route::VIP_ROUTES_MAX)),
        ("`vip.NAME.track_interfaces`", format!("at most {} interface", limits::TRACKED_MAX)),
        ("`vip.peers`", format!("1 to {} addresses", vip::PEERS_MAX)),
        ("`vip.password`", format!("at most {PASSWORD_BYTES_MAX} bytes")),
        ("`[[vip.auth.keys]]`", format!("1 to {} keys", cygnet_base::vip::auth::KEYS_MAX)),
        ("`vip.auth.keys.key`", format!("{KEY_BYTES_MIN} to {KEY_BYTES_MAX} bytes")),
        ("`vip.auth.time_window`", format!("{} to {}", seconds(WINDOW_S.start()), seconds(WINDOW_S.end()))),
        ("`[[service]]`", format!("at most {SERVICES_MAX} ")),
        ("`service.listen`", format!("at most {LISTENS_MAX} addresses")),
        ("`service.listen`", format!("can have {PROXIED_RANGE_PORTS_MAX}")),
        ("`service.client_rate`", format!("1 to {} connections", model::ClientRate::CONNECTIONS_MAX)),
        ("`service.max`", format!("1 to {CONNECTIONS_MAX},")),
        ("`service.queue`", format!("0 to {QUEUE_MAX};")),
        ("`service.idlers`", format!("0 to {IDLERS_MAX}\n")),
        ("`service.idle_timeout`", format!("`\"{}\"` for TCP", format_duration(DEFAULT_IDLE_TIMEOUT))),
        ("`service.idle_timeout`", format!("`\"{}\"` for UDP", format_duration(DEFAULT_UDP_IDLE_TIMEOUT))),
        ("`[[service.server]]`", format!("1 to {SERVERS_MAX} servers")),
        ("`service.server.weight`", format!("1 to {WEIGHT_MAX}\n")),
        ("`service.check.rise`", format!("1 to {RISE_FALL_MAX}\n")),
        ("`service.check.path`", format!("at most {CHECK_PATH_MAX} bytes")),
        ("`service.check.send`", format!("1 to {CHECK_BYTES_MAX} bytes")),
        ("`service.tls.alpn`", format!("at most {ALPN_MAX} protocol")),
        ("`[[service.route]]`", format!("at most {ROUTES_MAX} routes")),
        ("`service.route.names`", format!("1 to {ROUTE_NAMES_MAX} host names")),
        ("`[[service.policy]]`", format!("at most {POLICIES_MAX} policies")),
        ("`[[service.rule]]`", format!("at most {RULES_MAX} rules")),
        ("`[[service.rule]]`", format!("up to {LIST_ENTRIES_MAX} ")),
        ("`service.http.request_headers`", format!("at most {HEADERS_MAX} header")),
        ("`service.http.log_request_headers`", format!("at most {LOGGED_HEADERS_MAX} header")),
        ("`site.names`", format!("1 to {SITE_NAMES_MAX} host names")),
        ("`[[acme]]`", format!("at most {AUTHORITIES_MAX} ")),
        ("`service.tls.certificate`", format!("1 to {ACME_NAMES_MAX} names")),
        ("`[[acl]]`", format!("at most {ACLS_MAX} ")),
        ("`acl.entries`", format!("1 to {ACL_ENTRIES_MAX} entries")),
        ("`page.listen`", format!("1 to {LISTENS_MAX} IP addresses")),
        ("`page.users`", format!("1 to {PAGE_USERS_MAX} names")),
        ("`[[hook]]`", format!("at most {HOOKS_MAX} ")),
    ];
    for (heading, limit) in limits {
        let has_heading = |section: &&str| format!("#{}", section.lines().next().unwrap()).ends_with(heading);
        let section = pages.split("\n#").find(has_heading).unwrap_or_else(|| panic!("no section {heading}"));
        assert!(section.contains(&limit), "{heading} lacks \"{limit}\"");
    }
}
