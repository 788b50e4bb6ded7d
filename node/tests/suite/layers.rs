//! Imports go one way: no module uses one above it.

use std::collections::{BTreeMap, BTreeSet};

use crate::tidy::{code, files, is_test_file, report};

/// The modules of the crates below `node/`. Each uses only those before it.
const ORDER: &[(&str, &[&str])] = &[(
    "node/traffic/src/",
    &[
        "text_map",
        "file_digests",
        "challenges",
        "tls",
        "observer",
        "hash",
        "access",
        "clients",
        "ending",
        "outcome",
        "failures",
        "http",
        "http2",
        "http3",
        "availability",
        "plan",
        "balance",
        "log",
        "proxy",
        "health",
    ],
)];

/// The layers of the daemon, the lowest first.
const DAEMON_LAYERS: &[&str] = &["base", "types", "shared", "features", "operations", "reporting", "run"];

/// The layers of `netlink/`, the lowest first.
const NETLINK_LAYERS: &[&str] =
    &["wire", "base", "tls", "process", "sockets", "network", "netfilter", "guard"];

/// The layers of the virtual addresses, the lowest first.
const VIP_LAYERS: &[&str] = &[
    "role",
    "stamps",
    "takeover",
    "assignment",
    "watch",
    "election",
    "holder",
    "sync_group",
    "ranking",
    "view",
    "peers",
    "shared",
    "moves",
    "router",
    "core",
    "driver",
];

/// The layers of the proxy, the lowest first.
const PROXY_LAYERS: &[&str] = &[
    "io",
    "limits",
    "disk",
    "worker_shared",
    "reporting",
    "pool",
    "worker_local",
    "upstream",
    "requests",
    "tcp",
    "quic",
    "udp",
    "dsr",
    "event_loop",
    "control",
];

/// The layers of the plan, the lowest first.
const PLAN_LAYERS: &[&str] = &["counters", "state", "files", "model", "routing", "registry", "inspect"];

/// The layers of the configuration, the lowest first.
const CONFIG_LAYERS: &[&str] = &[
    "model",
    "limits",
    "size",
    "text",
    "values",
    "keys",
    "shared_files",
    "document",
    "finding",
    "parse",
    "validate",
    "load",
    "edit",
    "change",
    "lint",
    "reference",
    "compat",
];

/// The layers of the importer, the lowest first.
const IMPORT_LAYERS: &[&str] = &[
    "syntax",
    "input",
    "report",
    "draft",
    "context",
    "protection",
    "output",
    "prune",
    "pair",
    "ucarp",
    "keepalived",
    "haproxy",
    "nginx",
    "finish",
];

/// Modules, such as `features::hooks`, each with those that its code names.
type Imports = BTreeMap<String, BTreeSet<String>>;

#[test]
fn no_module_uses_one_above_it() {
    let mut broken = Vec::new();
    for (path, text) in files(".rs") {
        let Some((room, modules)) = ORDER.iter().find(|(room, _)| path.starts_with(room)) else { continue };
        let own = path[room.len()..].split('/').next().unwrap_or("").trim_end_matches(".rs");
        let Some(place) = modules.iter().position(|module| *module == own) else { continue };
        for (at, line) in text.lines().enumerate() {
            let above = |module: &&str| code(line).contains(&format!("crate::{module}"));
            if modules[place + 1..].iter().any(above) {
                broken.push(format!("{path}:{}: {}", at + 1, line.trim()));
            }
        }
    }
    report("imports go one way", &broken);
}

#[test]
fn the_daemon_imports_only_lower_layers_and_has_no_circle() {
    let imports = imports("node/daemon/src/", &["run"]);
    assert!(
        imports["reporting::status"].contains("features::hooks"),
        "imports are written in another way now"
    );
    assert_layered(&imports, DAEMON_LAYERS);
}

#[test]
fn netlink_imports_only_lower_layers_and_has_no_circle() {
    let imports = imports("netlink/src/", &["wire", "guard"]);
    assert!(imports["netfilter::steer"].contains("sockets::flows"), "imports are written in another way now");
    assert_layered(&imports, NETLINK_LAYERS);
}

#[test]
fn the_proxy_imports_only_lower_layers_and_has_no_circle() {
    let imports = file_imports("node/traffic/src/proxy/", "crate::proxy::");
    assert!(imports["tcp::connection"].contains("requests::table"), "imports are written in another way now");
    assert_layered(&imports, PROXY_LAYERS);
}

#[test]
fn the_virtual_addresses_import_only_lower_layers() {
    let imports = by_layer(&file_imports("ha/src/vip/", "crate::vip::"));
    assert!(imports["core"].contains("router"), "imports are written in another way now");
    assert_layered(&imports, VIP_LAYERS);
}

#[test]
fn spread_does_not_import_the_elections_and_the_data_path_does_not_import_raft() {
    let imports = |folder: &str, name: &str| {
        let mut all = files(".rs");
        all.retain(|(path, _)| path.starts_with(folder) && !is_test_file(path));
        assert!(!all.is_empty(), "{folder} has moved");
        all.retain(|(_, text)| product_code(text).contains(name));
        all.into_iter().map(|(path, _)| path).collect::<Vec<_>>()
    };
    report("`spread` lies below `vip`", &imports("ha/src/spread/", "crate::vip"));
    for folder in ["node/config/src/", "node/traffic/src/", "node/pen/src/"] {
        report("it needs only `cygnet_base`", &imports(folder, "cygnet_ha::"));
    }
}

#[test]
fn only_the_transports_of_a_request_name_http2() {
    let mut stages = files(".rs");
    stages.retain(|(path, _)| {
        path.starts_with("node/traffic/src/proxy/requests/") && !path.contains("/transport/")
    });
    assert!(!stages.is_empty(), "the stages have moved");
    stages.retain(|(_, text)| product_code(text).contains("crate::http2"));
    let broken: Vec<String> = stages.into_iter().map(|(path, _)| path).collect();
    report("the stages and streams serve every version of HTTP", &broken);
}

#[test]
fn the_plan_imports_only_lower_layers_and_has_no_circle() {
    let imports = file_imports("node/traffic/src/plan/", "crate::plan::");
    assert!(imports["registry"].contains("files::tls"), "imports are written in another way now");
    assert_layered(&imports, PLAN_LAYERS);
}

#[test]
fn the_configuration_imports_only_lower_layers_and_has_no_circle() {
    let imports = file_imports("node/config/src/", "crate::");
    assert!(imports["load::cluster"].contains("parse::service"), "imports are written in another way now");
    assert_layered(&imports, CONFIG_LAYERS);
}

#[test]
fn the_importer_imports_only_lower_layers() {
    let imports = by_layer(&file_imports("node/import/src/", "crate::"));
    assert!(imports["nginx"].contains("draft"), "imports are written in another way now");
    assert_layered(&imports, IMPORT_LAYERS);
}

fn assert_layered(imports: &Imports, layers: &[&str]) {
    let layer = |module: &str| layers.iter().position(|layer| module.split("::").next() == Some(layer));
    let mut broken: Vec<String> =
        imports.keys().filter(|it| layer(it).is_none()).map(|it| format!("{it}: no layer")).collect();
    for (module, used) in imports {
        let above = used.iter().filter(|used| layer(used) > layer(module));
        broken.extend(above.map(|used| format!("{module} uses {used}")));
    }
    report("a layer imports only those below it", &broken);

    // Removing all leaves and roots repeatedly leaves the modules in a circle, or between two.
    let mut left = imports.clone();
    loop {
        let before = left.clone();
        let is_used = |module: &String| before.values().any(|used| used.contains(module));
        left.retain(|module, used| is_used(module) && used.iter().any(|used| before.contains_key(used)));
        if left.len() == before.len() {
            break;
        }
    }
    let circle = left.iter().flat_map(|(module, used)| {
        used.iter().filter(|used| left.contains_key(*used)).map(move |used| format!("{module} uses {used}"))
    });
    report("no modules import each other", &circle.collect::<Vec<_>>());
}

/// A file without its comments and its tests.
fn product_code(text: &str) -> String {
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or("");
    product.lines().map(code).collect::<Vec<_>>().join("\n")
}

/// The imports of a crate that has a folder in `source` for each layer. An `undivided` layer is one module.
fn imports(source: &str, undivided: &[&str]) -> Imports {
    let module_of = |layer: &str, name: &str| {
        if undivided.contains(&layer) { layer.to_owned() } else { format!("{layer}::{name}") }
    };
    let word = |text: &str| {
        text.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>()
    };
    let mut imports = Imports::new();
    for (path, text) in files(".rs").iter().filter(|(path, _)| !is_test_file(path)) {
        let Some((layer, rest)) = path.strip_prefix(source).and_then(|it| it.split_once('/')) else {
            continue;
        };
        let mut product = product_code(text);
        assert!(!product.contains("crate::{"), "{path}: name each layer in a `use` of its own");
        // In the root file of a module, `super` is its layer.
        if rest.trim_end_matches("/mod.rs").split('/').count() == 1 {
            product = product.replace("super::", &format!("crate::{layer}::"));
        }
        let own = module_of(layer, &word(rest));
        let mut used = BTreeSet::new();
        for named in product.split("crate::").skip(1) {
            let Some(rest) = named.strip_prefix(&format!("{}::", word(named))) else { continue };
            let list = rest.strip_prefix('{').and_then(|list| list.split('}').next());
            let names = list.map_or_else(|| vec![rest], |list| list.split(',').collect());
            used.extend(names.into_iter().map(|name| module_of(&word(named), &word(name))));
        }
        used.remove(&own);
        imports.entry(own).or_default().extend(used);
    }
    imports
}

/// The imports within the folder `source`, where each file is a module. `root` begins the paths into it.
fn file_imports(source: &str, root: &str) -> Imports {
    let mut sources = BTreeMap::new();
    for (path, text) in files(".rs") {
        let Some(file) = path.strip_prefix(source) else { continue };
        if !matches!(file, "mod.rs" | "lib.rs") && !is_test_file(&path) {
            let module = file.trim_end_matches(".rs").trim_end_matches("/mod").replace('/', "::");
            sources.insert(module, product_code(&text));
        }
    }
    let mut imports = Imports::new();
    for (own, product) in &sources {
        let used = imports.entry(own.clone()).or_default();
        for path in paths(product) {
            let Some(path) = within(root, &path, own) else { continue };
            // A module sorts after its parents, so the last match is the innermost.
            let module =
                sources.keys().rfind(|module| format!("{path}::").starts_with(&format!("{module}::")));
            assert!(module.is_some(), "{own}: import {path} from its layer");
            used.extend(module.cloned());
        }
        used.remove(own);
    }
    imports
}

/// Joins the modules of each layer into one.
fn by_layer(imports: &Imports) -> Imports {
    let layer = |module: &String| module.split("::").next().unwrap_or(module).to_owned();
    let mut joined = Imports::new();
    for (module, used) in imports {
        let own = layer(module);
        let others = used.iter().map(layer).filter(|used| *used != own);
        joined.entry(own.clone()).or_default().extend(others);
    }
    joined
}

/// The paths in some code, with one for each name in a list such as `a::{b, c}`.
fn paths(product: &str) -> Vec<String> {
    let mut paths = Vec::new();
    let mut prefixes: Vec<String> = Vec::new();
    for piece in product.split_inclusive(ends_path) {
        let name = piece.trim_end_matches(ends_path);
        if piece.ends_with("::{") {
            prefixes.push(name.to_owned());
        } else if !name.is_empty() {
            paths.push(prefixes.concat() + name);
        }
        if piece.ends_with('}') {
            prefixes.pop();
        }
    }
    paths
}

fn ends_path(c: char) -> bool {
    !c.is_alphanumeric() && c != '_' && c != ':'
}

/// Makes a path in the module `own` relative to `root`; `None` if it leads elsewhere.
fn within(root: &str, path: &str, own: &str) -> Option<String> {
    if !path.starts_with("self::") && !path.starts_with("super::") {
        return path.strip_prefix(root).map(str::to_owned);
    }
    let mut resolved: Vec<&str> = own.split("::").collect();
    for segment in path.split("::") {
        match segment {
            "self" => {}
            "super" => _ = resolved.pop()?,
            name => resolved.push(name),
        }
    }
    Some(resolved.join("::"))
}
