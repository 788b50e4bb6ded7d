use std::process::Command;

use super::*;

/// The environment variable with the task of the test's child process.
const PART: &str = "CYGNET_TEST_PROCESS";

/// Runs a test of this file again in its own process, where it sees `part`.
fn alone(name: &str, part: &str) -> String {
    let output = Command::new(std::env::current_exe().expect("known"))
        .args(["--exact", &format!("process::daemon::tests::{name}"), "--nocapture", "--test-threads=1"])
        .env(PART, part)
        .output()
        .expect("itself");
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && text.contains("1 passed"), "{text}");
    text.into_owned()
}

#[test]
fn a_process_with_several_threads_is_not_forked() {
    // The test runner has at least its own thread beside this one.
    let (stay, gone) = std::sync::mpsc::sync_channel::<()>(0);
    let other = std::thread::spawn(move || gone.recv());
    let error = into_background().expect_err("two threads");
    assert!(error.to_string().contains("more than one thread"), "{error}");
    drop(stay);
    let _ = other.join();
}

#[test]
fn a_group_is_killed_with_what_its_leader_left_behind() {
    use std::io::Read;
    use std::os::unix::process::{CommandExt, ExitStatusExt};
    use std::process::Stdio;

    let start = |script: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).process_group(0).stdout(Stdio::piped()).spawn().expect("a shell")
    };
    let mut child = start("sleep 1000 & exit 3");
    await_end(child.id()).expect("its end");
    kill_group(child.id()).expect("the rest is killed");
    let mut rest = String::new();
    child
        .stdout
        .take()
        .expect("a pipe")
        .read_to_string(&mut rest)
        .expect("nobody has the other end any more");
    assert_eq!(child.wait().expect("a status").code(), Some(3), "it was left for whoever waits");
    let mut child = start("sleep 1000");
    kill_group(child.id()).expect("it is killed");
    assert_eq!(child.wait().expect("a status").signal(), Some(libc::SIGKILL));
    for nobody in [0, 1, u32::MAX] {
        assert_eq!(kill_group(nobody).expect_err("refused").kind(), io::ErrorKind::InvalidInput);
    }
}

#[test]
fn changing_user_drops_all_root_privileges() {
    assert!(is_root(), "the test needs root");
    if std::env::var_os(PART).is_none() {
        alone("changing_user_drops_all_root_privileges", "user");
        return;
    }
    become_user(User { uid: 65534, gid: 65534 }).expect("root may");
    assert!(!is_root());
    let status = fs::read_to_string("/proc/thread-self/status").expect("ours");
    for line in ["Uid:\t65534\t65534\t65534\t65534", "Gid:\t65534\t65534\t65534\t65534"] {
        assert!(status.contains(line), "{status}");
    }
    let groups = status.lines().find_map(|line| line.strip_prefix("Groups:")).expect("a line of groups");
    assert_eq!(groups.trim(), "");
    assert!(become_user(User { uid: 0, gid: 0 }).is_err());
}

#[test]
fn a_process_is_found_by_its_name() {
    // The thread of this test stands for the first thread: both get their name in the same way.
    set_name(c"cygnet-test").expect("a name");
    let own = fs::read_to_string("/proc/thread-self/comm").expect("a name");
    assert_eq!(own, "cygnet-test\n");
}
