//! A host name must not lead to a listener of the node, but a loopback address may. So an inner hop to `localhost` gets its address.

use std::collections::HashMap;
use std::net::SocketAddr;

use crate::draft::{Item, Table, Value};

pub(super) fn resolve(cluster: &mut Table) {
    let listeners = cluster.services().flat_map(|service| service.texts("listen"));
    let mut own = HashMap::new();
    for address in listeners.filter_map(|text| text.parse::<SocketAddr>().ok()) {
        let (ip, port) = (address.ip(), address.port());
        if !ip.is_loopback() && !ip.is_unspecified() {
            continue;
        }
        if ip.is_ipv4() {
            own.insert(format!("localhost:{port}"), format!("127.0.0.1:{port}"));
        } else {
            own.entry(format!("localhost:{port}")).or_insert_with(|| format!("[::1]:{port}"));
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
