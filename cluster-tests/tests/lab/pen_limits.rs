//! Limits and times of Pen's front end while it runs: commands change them, and the data path follows.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cygnet_lab::command;
use cygnet_lab::enter;
use cygnet_lab::pen::{Installed, LIMIT, Running, said};
use cygnet_lab::wait;

const PEN: u16 = 8080;
const SERVER: u16 = 101;

fn local(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

/// A server that echoes, and how many connections it has.
fn echo() -> Result<Arc<AtomicUsize>> {
    let (listener, open) = (TcpListener::bind(local(SERVER))?, Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&open);
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let open = Arc::clone(&counted);
            open.fetch_add(1, Ordering::SeqCst);
            thread::spawn(move || {
                let _ = stream.try_clone().and_then(|mut from| std::io::copy(&mut from, &mut stream));
                open.fetch_sub(1, Ordering::SeqCst);
            });
        }
    });
    Ok(open)
}

fn connect() -> Result<TcpStream> {
    let stream = TcpStream::connect(local(PEN)).context("no connection")?;
    stream.set_read_timeout(Some(LIMIT))?;
    Ok(stream)
}

/// Sends one byte, and reads its echo.
fn turn(stream: &mut TcpStream) -> Result<()> {
    let mut byte = [7];
    stream.write_all(&byte)?;
    stream.read_exact(&mut byte).context("no answer")
}

/// Whether pen has a connection of this number.
fn is_taken(running: &Running<'_>, number: usize) -> Result<bool> {
    Ok(!running.ctl(&format!("connection {number}"))?.contains("downfd = -1"))
}

#[test]
fn idle_connections_to_servers_are_opened_and_released() -> Result<()> {
    enter::lab(|| {
        let (open, installed) = (echo()?, Installed::new("pen")?);
        let running = installed.start(&["-O", "idlers 3", "8080", "127.0.0.1:101"])?;
        let until = |wanted: usize| {
            let said = format!("Idlers: {wanted}/{wanted}\n");
            wait::until(LIMIT, &said, || {
                let are_there = open.load(Ordering::SeqCst) == wanted && running.ctl("idlers")? == said;
                Ok(are_there.then_some(()))
            })
        };
        until(3)?;
        running.ctl("idlers 1")?;
        until(1)?;
        running.ctl("idlers 2")?;
        until(2)?;
        turn(&mut connect()?)
    })
}

#[test]
fn the_idle_timeout_closes_only_idle_connections() -> Result<()> {
    enter::lab(|| {
        let (_open, installed) = (echo()?, Installed::new("pen")?);
        let running = installed.start(&["8080", "127.0.0.1:101"])?;
        let (mut silent, mut talking) = (connect()?, connect()?);
        turn(&mut silent)?;
        turn(&mut talking)?;
        ensure!(running.ctl("idle_timeout 2")? == "Idle timeout: 2 seconds\n");
        // The timeout applies to connections that are opened from now on.
        let (mut late, start) = (connect()?, Instant::now());
        turn(&mut late)?;
        let mut chatty = connect()?;
        late.set_read_timeout(Some(Duration::from_millis(100)))?;
        loop {
            turn(&mut chatty)?;
            match late.read(&mut [0; 1]) {
                Ok(0) => break,
                Ok(_) => anyhow::bail!("bytes from nowhere"),
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                Err(_) => break,
            }
            ensure!(start.elapsed() < LIMIT, "it is still open");
        }
        ensure!(start.elapsed() >= Duration::from_secs(2), "after {:?}", start.elapsed());
        turn(&mut chatty)?;
        turn(&mut silent).context("the timeout is not for those who came before")?;
        turn(&mut talking)
    })
}

#[test]
fn conn_max_grows_while_clients_wait() -> Result<()> {
    enter::lab(|| {
        let (_open, installed) = (echo()?, Installed::new("pen")?);
        let running = installed.start(&["-x", "2", "8080", "127.0.0.1:101"])?;
        let (mut first, mut second, mut third) = (connect()?, connect()?, connect()?);
        turn(&mut first)?;
        turn(&mut second)?;
        third.set_read_timeout(Some(Duration::from_millis(300)))?;
        ensure!(turn(&mut third).is_err(), "a third client was taken in");
        ensure!(running.ctl("conn_max 3")? == "3\n");
        third.set_read_timeout(Some(LIMIT))?;
        third.read_exact(&mut [0]).context("the third one was not taken in")?;
        turn(&mut first)
    })
}

#[test]
fn pending_max_holds_clients_back_until_it_grows() -> Result<()> {
    enter::lab(|| {
        let installed = Installed::new("pen")?;
        // Packets to this address are dropped, without even a reset.
        command::run("nft", &["add", "table", "inet", "hole"])?;
        let hook = "{ type filter hook input priority 0; }";
        command::run("nft", &["add", "chain", "inet", "hole", "in", hook])?;
        command::run("nft", &["add", "rule", "inet", "hole", "in", "tcp", "dport", "109", "drop"])?;
        let words = ["-t", "20", "-O", "pending_max 1", "8080", "127.0.0.1:109"];
        let running = installed.start(&words)?;
        let _first = connect()?;
        wait::until(LIMIT, "the first connect", || Ok(is_taken(&running, 0)?.then_some(())))?;
        let _second = connect()?;
        thread::sleep(Duration::from_millis(300));
        ensure!(!is_taken(&running, 1)?, "a second client was taken in");
        running.ctl("pending_max 2")?;
        wait::until(LIMIT, "the second one", || Ok(is_taken(&running, 1)?.then_some(())))
    })
}

#[test]
fn a_process_that_fails_at_startup_accepts_no_client() -> Result<()> {
    enter::lab(|| {
        let (_open, installed) = (echo()?, Installed::new("pen")?);
        let (over, came) = (AtomicBool::new(false), AtomicUsize::new(0));
        let ended = thread::scope(|scope| {
            scope.spawn(|| {
                while !over.load(Ordering::Relaxed) {
                    if TcpStream::connect(local(PEN)).is_ok() {
                        came.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
            let ended = (0..20).try_for_each(|_| {
                let output =
                    installed.pen(&["-f", "-p", "/nowhere/pid", "8080", "127.0.0.1:101"]).output()?;
                ensure!(output.status.code() == Some(1), "{}", output.status);
                ensure!(said(&output).contains("Can't create pidfile"), "{}", said(&output));
                Ok(())
            });
            over.store(true, Ordering::Relaxed);
            ended
        });
        ended?;
        ensure!(came.load(Ordering::Relaxed) == 0, "{} clients were let in", came.load(Ordering::Relaxed));
        Ok(())
    })
}

/// Pipes that the process has open.
fn pipes(pid: u32) -> Result<usize> {
    let folder = std::fs::read_dir(format!("/proc/{pid}/fd"))?;
    let links = folder.flatten().filter_map(|entry| std::fs::read_link(entry.path()).ok());
    Ok(links.filter(|link| link.to_string_lossy().starts_with("pipe:")).count())
}

/// Sends through an echo until as many pipes as `wanted` are seen, and then a good deal more, or until a deadline: the most
/// that were seen. How soon a direction fills its buffer time and again depends on how fast the other side reads.
fn most_pipes(stream: &TcpStream, wanted: usize, count: impl Fn() -> Result<usize>) -> Result<usize> {
    const MORE: u64 = 32 << 20;
    let deadline = Instant::now() + Duration::from_secs(20);
    let enough = AtomicBool::new(false);
    thread::scope(|scope| {
        let (mut to, mut from, enough) = (stream.try_clone()?, stream, &enough);
        scope.spawn(move || {
            while !enough.load(Ordering::Relaxed) && to.write_all(&[b'x'; 1 << 18]).is_ok() {}
            let _ = to.shutdown(Shutdown::Write);
        });
        let (mut most, mut since, mut bytes) = (0, 0, vec![0; 1 << 18]);
        let outcome = loop {
            match from.read(&mut bytes) {
                Ok(0) => break Ok(most),
                Ok(read) => since += if most >= wanted { read as u64 } else { 0 },
                Err(error) => break Err(error.into()),
            }
            match count() {
                Ok(now) => most = most.max(now),
                Err(error) => break Err(error),
            }
            if since > MORE || Instant::now() > deadline {
                enough.store(true, Ordering::Relaxed);
            }
        };
        // Set this after an error too, because the sender is blocked.
        enough.store(true, Ordering::Relaxed);
        let _ = stream.shutdown(Shutdown::Both);
        outcome
    })
}

#[test]
fn bulk_data_is_spliced_unless_it_is_logged() -> Result<()> {
    enter::lab(|| {
        let (_open, installed) = (echo()?, Installed::new("pen")?);
        // A pipe has two descriptors. Only the data from clients is logged.
        for (log, descriptors) in [(false, 4), (true, 2)] {
            let log = if log { &["-l", "./log"][..] } else { &[] };
            let running = installed.start(&[log, &["8080", "127.0.0.1:101"]].concat())?;
            let (before, stream) = (pipes(running.pid)?, connect()?);
            let most = most_pipes(&stream, before + descriptors, || pipes(running.pid))?;
            ensure!(most == before + descriptors, "{before} pipes, then {most}; with the log: {}", log.len());
            drop(running);
        }
        Ok(())
    })
}

#[test]
fn a_country_list_without_a_database_is_reported() -> Result<()> {
    enter::lab(|| {
        let (_open, installed) = (echo()?, Installed::new("pen")?);
        let output =
            installed.pen(&["-f", "--countries", "/nowhere.mmdb", "8080", "127.0.0.1:101"]).output()?;
        ensure!(output.status.code() == Some(1), "{}", output.status);
        ensure!(
            said(&output).contains("the country database /nowhere.mmdb cannot be read"),
            "{}",
            said(&output)
        );
        std::fs::write(installed.path("bad.mmdb"), "not a database")?;
        let output = installed.pen(&["-f", "--countries", "./bad.mmdb", "8080", "127.0.0.1:101"]).output()?;
        ensure!(output.status.code() == Some(1), "{}", output.status);
        ensure!(said(&output).contains("./bad.mmdb is no country database"), "{}", said(&output));
        let running = installed.start(&["8080", "127.0.0.1:101"])?;
        let output = running.ctl_output("acl 1 deny country SE")?;
        let lacks = said(&output).contains("no country database");
        ensure!(output.status.code() == Some(1) && lacks, "{}", said(&output));
        turn(&mut connect()?)
    })
}
