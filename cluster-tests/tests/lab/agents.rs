//! A server reports its own weight and state through an agent.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use anyhow::{Result, ensure};
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::solo::{Solo, state_dir};
use cygnet_lab::{enter, wait};
use serde_json::{Value, json};

const CLUSTER: &str = "[[service]]\nname = 'web'\nlisten = ['127.0.0.1:8000']\nserver = [
    { name = 'a', address = '127.0.0.1:9001', agent_port = 9999 },
    { name = 'b', address = '127.0.0.1:9002' },
]\n";

/// Starts a server that sends its name as a greeting, and again for each line.
fn serve(port: u16, name: &'static str) -> Result<()> {
    let listener = TcpListener::bind(("127.0.0.1", port))?;
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || {
                let mut lines = BufReader::new(&stream).lines();
                while writeln!(&stream, "{name}").is_ok() && matches!(lines.next(), Some(Ok(_))) {}
            });
        }
    });
    Ok(())
}

/// Sends a text to each node that connects.
struct Agent(Arc<Mutex<&'static str>>);

impl Agent {
    fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:9999")?;
        let text = Arc::new(Mutex::new("up\n"));
        let sent = Arc::clone(&text);
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                // The node may have gone.
                let _ = stream.write_all(sent.lock().unwrap_or_else(PoisonError::into_inner).as_bytes());
            }
        });
        Ok(Self(text))
    }

    fn send(&self, text: &'static str) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = text;
    }
}

fn read_name(stream: &TcpStream) -> Result<String> {
    stream.set_read_timeout(Some(LIMIT))?;
    let mut name = String::new();
    BufReader::new(stream).read_line(&mut name)?;
    Ok(name.trim().to_owned())
}

/// A new connection, if it has reached the server `a`.
fn connect_to_a() -> Result<Option<TcpStream>> {
    let stream = TcpStream::connect("127.0.0.1:8000")?;
    Ok((read_name(&stream)? == "a").then_some(stream))
}

fn clients_of_a(clients: usize) -> Result<usize> {
    (0..clients).map(|_| Ok(usize::from(connect_to_a()?.is_some()))).sum()
}

fn wait_for(solo: &Solo, health: &str, agent: &Value) -> Result<()> {
    wait::until(LIMIT, &format!("server a to be {health}, with {agent}"), || {
        let server = solo.json(&["server", "list"])?["servers"][0].take();
        Ok((server["health"] == health && server["admin"] == "ready" && server["agent"] == *agent)
            .then_some(()))
    })?;
    // The workers get a plan just after the health checks.
    wait::until(LIMIT, "the workers to follow", || {
        Ok(((clients_of_a(40)? == 0) == (health == "drained")).then_some(()))
    })
}

#[test]
fn a_server_follows_its_agent_and_keeps_its_connections() -> Result<()> {
    enter::lab(|| {
        serve(9001, "a")?;
        serve(9002, "b")?;
        let agent = Agent::start()?;
        let solo = Solo::start(CLUSTER)?;
        wait_for(&solo, "up", &json!({ "percent": 100 }))?;
        let session = wait::until(LIMIT, "a connection to server a", connect_to_a)?;

        agent.send("25%\r\n");
        wait_for(&solo, "up", &json!({ "percent": 25 }))?;
        let clients = clients_of_a(500)?;
        ensure!((60..140).contains(&clients), "{clients} of 500");

        agent.send("down # for a release\n");
        wait_for(&solo, "drained", &json!({ "percent": 25, "withdrawn_by": "down" }))?;
        wait::until(LIMIT, "the status to name the failure", || {
            let status = String::from_utf8(solo.command()?.args(["status", "-o", "wide"]).output()?.stdout)?;
            Ok((status.starts_with("DEGRADED") && status.contains("agent reports")).then_some(()))
        })?;
        agent.send("up");
        let problem = "it closed the connection before the end of a line";
        wait_for(&solo, "drained", &json!({ "percent": 25, "withdrawn_by": "down", "problem": problem }))?;
        writeln!(&session, "still there?")?;
        ensure!(read_name(&session)? == "a");

        // The new process cannot learn the state from the agent.
        solo.json(&["upgrade"])?;
        ensure!(clients_of_a(40)? == 0, "the upgrade has forgotten the report");
        agent.send("up drain\n");
        wait_for(&solo, "drained", &json!({ "percent": 25, "withdrawn_by": "drain" }))?;

        solo.apply(&CLUSTER.replace(", agent_port = 9999", ""))?;
        wait_for(&solo, "up", &Value::Null)?;
        ensure!(clients_of_a(40)? == 20);
        Ok(())
    })
}

#[test]
fn the_status_names_both_the_agent_and_the_command_that_end_a_drain() -> Result<()> {
    enter::lab(|| {
        serve(9001, "a")?;
        let agent = Agent::start()?;
        let solo = Solo::start(CLUSTER)?;
        let advises = |advice: &str| {
            wait::until(LIMIT, advice, || {
                let status = solo.command()?.args(["status", "--check"]).output()?;
                Ok(String::from_utf8(status.stdout)?.contains(advice).then_some(()))
            })
        };
        agent.send("maint\n");
        solo.json(&["server", "drain", "web", "b", "--yes"])?;
        advises("return a: have its agent take back `maint`\n")?;
        solo.json(&["server", "drain", "web", "a", "--yes"])?;
        advises("return a: have its agent take back `maint`, and run: cygnet server ready web a\n")?;

        agent.send("ready\n");
        solo.json(&["server", "ready", "web", "a"])?;
        wait_for(&solo, "up", &json!({ "percent": 100 }))
    })
}

#[test]
fn the_word_of_an_agent_outlasts_a_restart_until_the_agent_undoes_it() -> Result<()> {
    enter::lab(|| {
        serve(9001, "a")?;
        serve(9002, "b")?;
        let agent = Agent::start()?;
        let mut solo = Solo::start(CLUSTER)?;
        agent.send("maint\n");
        wait::until(LIMIT, "the report to be stored", || {
            Ok(state_dir().join("agents.json").exists().then_some(()))
        })?;
        // From now on, the agent does not repeat the word.
        agent.send("up\n");
        solo.process.kill()?;
        solo = Solo::start(CLUSTER)?;
        wait_for(&solo, "drained", &json!({ "percent": 100, "withdrawn_by": "maint" }))?;

        agent.send("ready\n");
        wait_for(&solo, "up", &json!({ "percent": 100 }))?;
        agent.send("up\n");
        solo.process.stop(LIMIT)?;
        solo = Solo::start(CLUSTER)?;
        wait_for(&solo, "up", &json!({ "percent": 100 }))
    })
}

#[test]
fn sessions_follow_on_down_after_a_failure_but_not_after_maintenance() -> Result<()> {
    enter::lab(|| {
        serve(9001, "a")?;
        serve(9002, "b")?;
        let agent = Agent::start()?;
        let solo = Solo::start(&format!("{CLUSTER}check = {{ type = 'tcp', on_down = 'close' }}"))?;
        let session = wait::until(LIMIT, "a connection to server a", connect_to_a)?;

        agent.send("maint down\n");
        wait_for(&solo, "drained", &json!({ "percent": 100, "withdrawn_by": "maint" }))?;
        writeln!(&session, "still there?")?;
        ensure!(read_name(&session)? == "a");

        agent.send("ready\n");
        wait::until(LIMIT, "the session to end", || {
            let is_served = writeln!(&session).is_ok() && read_name(&session).is_ok_and(|name| name == "a");
            Ok((!is_served).then_some(()))
        })?;
        ensure!(clients_of_a(40)? == 0);

        agent.send("up\n");
        wait_for(&solo, "up", &json!({ "percent": 100 }))
    })
}
