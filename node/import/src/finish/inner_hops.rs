//! A host name must not lead to a listener of the node, but a loopback address may. So an inner hop to `localhost` gets its address.

use std::collections::HashMap;

use crate::draft::{Item, Table, Value};

pub(super) fn resolve(cluster: &mut Table) {
    let listeners = cluster.services().flat_map(|service| service.texts("listen"));
    let mut own = HashMap::<_, String>::new();
    for (host, ports) in listeners.filter_map(|text| text.rsplit_once(':')) {
        let loopback = match host {
            "127.0.0.1" | "0.0.0.0" => "127.0.0.1",
            "[::1]" | "[::]" => "[::1]",
            _ => continue,
        };
        let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
        let (Ok(first), Ok(last)) = (first.parse::<u16>(), last.parse()) else { continue };
        for port in first..=last {
            let address = own.entry(format!("localhost:{port}")).or_default();
            if !address.starts_with("127.") {
                *address = format!("{loopback}:{port}");
            }
        }
    }
    replace(cluster, &own);
}

fn replace(table: &mut Table, own: &HashMap<String, String>) {
    for (key, item) in &mut table.items {
        let values = match item {
            Item::Value(Value::List(servers), _) if key == "servers" => &mut servers[..],
            Item::Value(address, _) if key == "address" => std::slice::from_mut(address),
            Item::Tables(tables) => {
                tables.iter_mut().for_each(|inner| replace(inner, own));
                continue;
            }
            _ => continue,
        };
        for value in values {
            if let Some(address) = value.as_str().and_then(|name| own.get(name)) {
                *value = address.into();
            }
        }
    }
}
