//! Large files without TLS, which reach their clients without a copy.

use std::fs::File;

use socket2::{Domain, Socket, Type};

use super::*;

/// More than the buffers of two sockets take.
const LENGTH: usize = 12_000_000;

fn site() -> (Stand, tempfile::TempDir, String) {
    site_in(tempfile::tempdir().unwrap())
}

fn site_in(folder: tempfile::TempDir) -> (Stand, tempfile::TempDir, String) {
    let mut stand = Stand::with_workers(1, &[], None);
    let content: String = (0..LENGTH / 1000).map(|number| format!("{number:1000}")).collect();
    std::fs::write(folder.path().join("big.bin"), &content).unwrap();
    let (listen, root) = (stand.listen, folder.path());
    let text = format!(
        "[[site]]\nnames = ['h']\nlisten = ['{listen}']\ntls = false\nrule = [{{ files = {root:?} }}]"
    );
    stand.config = cygnet_config::parse_cluster(&text, "c").unwrap();
    stand.apply();
    (stand, folder, content)
}

/// A client whose small window makes most writes short.
fn slow_client(stand: &Stand, requests: &str) -> Peer {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_recv_buffer_size(100_000).unwrap();
    socket.connect(&stand.listen.into()).unwrap();
    let mut client = Peer::new(socket.into());
    client.send(requests);
    client
}

fn get(headers: &str) -> String {
    format!("GET /big.bin HTTP/1.1\r\nHost: h\r\n{headers}\r\n")
}

#[test]
fn files_and_ranges_arrive_whole_after_short_writes_and_are_counted_once() {
    let (stand, _folder, content) = site();
    let mut client = slow_client(
        &stand,
        &[get(""), get("Range: bytes=4097-9000000\r\n"), get("Connection: close\r\n")].concat(),
    );
    let mut total = 0;
    for expected in [&content[..], &content[4097..=9_000_000], &content[..]] {
        assert!(client.message().body == expected);
        total += expected.len() as u64;
    }
    client.expect_end();
    let counted = stand.workers.plan().services[0].state.shard(0).local_to_client.get();
    assert!((total..total + 2000).contains(&counted), "{counted} of {total}");
}

#[test]
fn a_file_that_shrinks_resets_its_client() {
    for folder in [tempfile::tempdir(), tempfile::tempdir_in("/dev/shm")] {
        let (stand, folder, _) = site_in(folder.unwrap());
        let mut client = slow_client(&stand, "");
        // After this request, the worker knows the file system, and opens the file itself.
        client.send(&get("Range: bytes=0-0\r\n"));
        assert_eq!(client.message().status(), 206);
        client.send(&get(""));
        assert_eq!(client.head().status(), 200);
        File::options()
            .write(true)
            .open(folder.path().join("big.bin"))
            .unwrap()
            .set_len(LENGTH as u64 - 1_000_000)
            .unwrap();
        assert!(client.until_reset().len() < LENGTH);
        assert_eq!(
            ["got an incomplete response", "has become shorter"].map(|text| stand.events_with(text)),
            [1, 1]
        );
    }
}

#[test]
fn parts_that_the_worker_reads_itself_arrive_whole_from_a_disk_and_from_memory() {
    for folder in [tempfile::tempdir(), tempfile::tempdir_in("/dev/shm")] {
        let (stand, _folder, content) = site_in(folder.unwrap());
        let mut client = slow_client(&stand, "");
        for last in [0, 40_000, 100_000, 262_144, 262_145, LENGTH - 1] {
            client.send(&get(&format!("Range: bytes={}-{last}\r\n", last.min(1))));
            assert!(client.message().body == content[last.min(1)..=last], "{last}");
        }
    }
}
