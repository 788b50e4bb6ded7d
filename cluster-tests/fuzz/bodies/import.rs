//! Any bytes as a file of HAProxy, nginx, keepalived or ucarp. Whatever they are: nothing panics, and the files that an import
//! yields pass `config check`.

use cygnet_config::{check_against_node, parse_cluster, parse_node};
use cygnet_import::{File, Program, Sources};

/// Imports the bytes as a file of each program in turn.
pub fn import(bytes: &[u8]) {
    let Ok(file) = File::decode("input", bytes) else { return };
    // `..` would lead out of the root, to the files of this machine.
    if file.text.contains("..") {
        return;
    }
    for program in [Program::Haproxy, Program::Nginx, Program::Keepalived, Program::Ucarp] {
        let mut sources = Sources::new("/nonexistent");
        let file = File { path: "/nonexistent/input".into(), ..file.clone() };
        let Ok(outcome) = sources.add(file, Some(program)).and_then(|()| cygnet_import::import(&sources))
        else {
            continue;
        };
        let cluster = parse_cluster(outcome.text("cluster.toml").expect("a cluster file"), "")
            .expect("a valid cluster file");
        for file in outcome.files.iter().filter(|file| file.path.ends_with("/node.toml")) {
            let node = parse_node(&String::from_utf8_lossy(&file.content), "").expect("a valid node file");
            assert_eq!(check_against_node(&node, &cluster), []);
        }
    }
}
