//! Tests direct server return with Pen's options, using the built program.

#[path = "../../traffic/tests/suite/dsr/stage.rs"]
mod stage;

use std::process::{Child, Command, Stdio};

use stage::{CLIENTS, PIT, PORT, Peer, SERVICE, answers, in_namespace, run};

/// A pen process, which is killed on drop.
struct Pen(Child);

impl Drop for Pen {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn pen_forwards_frames_with_dsr_if_and_runs_the_tarpit() {
    if !in_namespace("pen_dsr::pen_forwards_frames_with_dsr_if_and_runs_the_tarpit") {
        return;
    }
    run("ip", "link set lo up");
    run("ip", "link add br0 address 02:00:00:00:00:80 type bridge");
    run("ip", "link set br0 up");
    let _servers = [Peer::start("s1", 11), Peer::start("s2", 12)];
    let pit = format!("acl 1 permit {PIT}");
    let pen = Command::new(env!("CARGO_BIN_EXE_cygnet"))
        .args(["pen", "-f", "-r", "-O", "dsr_if br0", "-O", &pit, "-O", "tarpit_acl 1"])
        .args([format!("{SERVICE}:{PORT}"), "192.0.2.11".into(), "192.0.2.12".into()])
        .stdin(Stdio::null())
        .spawn();
    let mut pen = Pen(pen.expect("it runs"));
    let output = Peer::start("client", 1).output();
    assert_eq!(answers(&output).len(), usize::from(*CLIENTS.end()), "{output}");
    assert!(output.contains("tarpit yes"), "{output}");
    assert!(pen.0.try_wait().expect("its state").is_none(), "it goes on");
}
