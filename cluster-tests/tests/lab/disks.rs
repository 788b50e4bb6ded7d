//! A full disk and a hung mount cost only the requests that need them.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::command;
use cygnet_lab::enter::{self, FILES};
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::process::Process;
use cygnet_lab::solo::{self, Solo};
use cygnet_lab::wait::{holds_for, until};

const FRONT: &str = "127.0.0.1:8080";
const SERVER: &str = "127.0.0.1:9000";
const MIB: usize = 1 << 20;

/// A site in which `/version` responds with `status`, so that clients see each apply.
fn site(status: u16) -> String {
    format!(
        "[[site]]\nnames = ['app.test']\nlisten = ['{FRONT}']\ntls = false\nservers = ['{SERVER}']\nrule = [
            {{ path = '/buffered', buffer = true }},
            {{ path = '/local', files = '{FILES}/local' }},
            {{ path = '/mounted', files = '{FILES}/mounted' }},
            {{ path = '/version', respond = {status} }},
        ]"
    )
}

fn start() -> Result<Solo> {
    for root in ["local", "mounted"] {
        fs::create_dir(format!("{FILES}/{root}"))?;
        fs::write(format!("{FILES}/{root}/index.html"), root)?;
    }
    let listener = TcpListener::bind(SERVER)?;
    thread::spawn(move || listener.incoming().flatten().for_each(|stream| drop(respond(&stream))));
    Solo::start(&site(200))
}

/// Responds once the whole body has arrived.
fn respond(mut stream: &TcpStream) -> Result<()> {
    let mut reader = BufReader::new(stream);
    let mut length = 0;
    for line in reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()) {
        if let Some(value) = line.to_lowercase().strip_prefix("content-length: ") {
            length = value.parse()?;
        }
    }
    reader.read_exact(&mut vec![0; length])?;
    Ok(stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")?)
}

/// Sends a request with a body of `length` bytes, of which the last `withheld` ones are missing.
fn send(path: &str, length: usize, withheld: usize) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(FRONT)?;
    stream.set_read_timeout(Some(LIMIT))?;
    stream.set_write_timeout(Some(LIMIT))?;
    let method = if length == 0 { "GET" } else { "POST" };
    write!(stream, "{method} {path} HTTP/1.1\r\nHost: app.test\r\nContent-Length: {length}\r\n\r\n")?;
    // A refusal may close the connection before the body ends.
    let _ = stream.write_all(&vec![0; length - withheld]);
    Ok(stream)
}

fn status(stream: TcpStream) -> Result<u16> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    Ok(line.split(' ').nth(1).context("no response")?.parse()?)
}

fn expect(path: &str, length: usize, expected: u16) -> Result<()> {
    let status = status(send(path, length, 0)?).with_context(|| path.to_owned())?;
    ensure!(status == expected, "{path} with {length} bytes gets {status} instead of {expected}");
    Ok(())
}

fn recovers(path: &str, length: usize) -> Result<()> {
    until(LIMIT, &format!("{path} to recover"), || Ok(expect(path, length, 200).ok()))
}

fn other_requests_pass() -> Result<()> {
    expect("/local/", 0, 200)?;
    expect("/streamed", MIB, 200)?;
    expect("/buffered", 1000, 200)
}

fn applies(node: &Solo, status: u16) -> Result<()> {
    node.apply(&site(status))?;
    expect("/version", 0, status)
}

fn reports(node: &Solo, text: &str) -> Result<()> {
    let mut shown = String::new();
    let reported = until(LIMIT, &format!("the status to show {text:?}"), || {
        shown = String::from_utf8(node.command()?.args(["status", "-o", "json"]).output()?.stdout)?;
        Ok(shown.contains(text).then_some(()))
    });
    reported.context(shown)
}

/// Mounts a FUSE file system whose daemon never replies.
fn hang(directory: &str) -> Result<Process> {
    let script = "exec 3<>/dev/fuse
        mount -i -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 hung \"$0\" && echo hanging && exec sleep 600";
    let mut command = Command::new("sh");
    command.args(["-c", script, directory]);
    let daemon = Process::start("fuse", command)?;
    until(LIMIT, "the mount", || Ok(daemon.log().contains("hanging").then_some(())))?;
    Ok(daemon)
}

#[test]
fn uploads_leave_room_for_the_log_and_a_full_disk_costs_only_large_buffered_ones() -> Result<()> {
    enter::lab(|| {
        let state = solo::state_dir();
        fs::create_dir(&state)?;
        command::run(
            "mount",
            &["-t", "tmpfs", "-o", "size=64m,mode=700", "state", &state.to_string_lossy()],
        )?;
        let node = start()?;
        expect("/buffered", 4 * MIB, 200)?;

        // One upload cannot take the room of all, and is refused before its body.
        ensure!(status(send("/buffered", 17 * MIB, 17 * MIB)?)? == 413);
        let shown = node.command()?.args(["status", "-o", "json"]).output()?.stdout;
        ensure!(!String::from_utf8(shown)?.contains("cannot be buffered"));

        // These unfinished uploads exceed the disk.
        let uploads = (0..100).map(|_| send("/buffered", MIB, 1)).collect::<Result<Vec<_>>>()?;
        reports(&node, "request bodies cannot be buffered")?;
        expect("/buffered", 16 * MIB, 503)?;
        let disk = rustix::fs::statvfs(&state)?;
        ensure!(disk.f_bavail >= disk.f_blocks / 4, "only {} blocks are free", disk.f_bavail);
        applies(&node, 201)?;
        other_requests_pass()?;
        drop(uploads);
        recovers("/buffered", 16 * MIB)?;

        // Another program takes the last byte.
        let filler = state.join("filler");
        let filled = io::copy(&mut io::repeat(0), &mut File::create(&filler)?);
        ensure!(filled.is_err_and(|error| error.kind() == ErrorKind::StorageFull));
        expect("/buffered", MIB, 503)?;
        other_requests_pass()?;
        fs::remove_file(filler)?;
        recovers("/buffered", MIB)?;
        applies(&node, 202)
    })
}

#[test]
fn a_hung_mount_costs_only_its_root_and_blocks_no_apply_status_or_stop() -> Result<()> {
    enter::lab(|| {
        let mut node = start()?;
        let root = format!("{FILES}/mounted");
        expect("/mounted/", 0, 200)?;

        let mut daemon = hang(&root)?;
        // More requests hang than the node has threads.
        let waiting = (0..100).map(|_| send("/mounted/", 0, 0)).collect::<Result<Vec<_>>>()?;
        holds_for(Duration::from_secs(2), "other requests pass", || other_requests_pass().map(|()| true))?;
        expect("/buffered", MIB, 200)?;
        let statuses = waiting.into_iter().map(status).collect::<Result<Vec<_>>>()?;
        ensure!(statuses == [503; 100], "{statuses:?}");
        reports(&node, &format!("{root} does not respond"))?;
        applies(&node, 201)?;
        other_requests_pass()?;

        daemon.kill()?;
        command::run("umount", &["--lazy", &root])?;
        recovers("/mounted/", 0)?;

        let _daemon = hang(&root)?;
        expect("/mounted/", 0, 503)?;
        let ended = node.process.stop(LIMIT)?;
        ensure!(ended.success(), "{ended}");
        Ok(())
    })
}

#[test]
fn a_mount_that_hangs_below_a_cached_root_costs_no_other_root() -> Result<()> {
    enter::lab(|| {
        let _node = start()?;
        let below = format!("{FILES}/mounted/below");
        fs::create_dir(&below)?;
        fs::write(format!("{below}/file"), "cached")?;
        // After the first ones, the workers open these files themselves.
        (0..20).try_for_each(|_| expect("/mounted/below/file", 0, 200))?;

        let _daemon = hang(&below)?;
        let waiting = (0..20).map(|_| send("/mounted/below/file", 0, 0)).collect::<Result<Vec<_>>>()?;
        holds_for(Duration::from_secs(1), "other requests pass", || other_requests_pass().map(|()| true))?;
        let statuses = waiting.into_iter().map(status).collect::<Result<Vec<_>>>()?;
        ensure!(statuses == [503; 20], "{statuses:?}");
        Ok(())
    })
}
