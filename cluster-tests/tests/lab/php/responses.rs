//! What becomes of a script's output, and of the pool's response to a check.

use std::io::Read;
use std::path::Path;

use anyhow::{Result, ensure};
use cygnet_lab::command::Signal;
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::{enter, wait};

use super::{ROOT, SITE, client, get, site, start, write};

fn rule() -> String {
    format!("rule = [{{ files = '{ROOT}', scripts = '/*.php' }}]")
}

/// Requests a new script.
fn run(name: &str, code: &str) -> Result<client::Response> {
    write(&format!("{name}.php"), &format!("<?php {code}"))?;
    get(&format!("/{name}.php"))
}

#[test]
fn a_broken_response_never_looks_complete() -> Result<()> {
    enter::lab(|| {
        let _running = start(&[], &rule())?;
        let crash = "exec('kill -9 ' . getmypid());";
        for (name, code, reason) in [
            ("crash", crash, "without a response"),
            ("long", "header('X-Long: ' . str_repeat('v', 70000));", "headers are too long"),
            ("accel", "header('X-Accel-Redirect: /private/a.pdf');", "named a file"),
            ("sendfile", "header('X-Sendfile: /private/a.pdf');", "named a file"),
            ("status", "header('Status: fine');", "invalid status"),
        ] {
            let response = run(name, code)?;
            ensure!(response.status == 502 && response.body.contains(reason), "{response:?}");
        }
        for (name, code) in [
            ("cut", format!("echo 'half'; flush(); {crash}")),
            ("short", "header('Content-Length: 9'); echo 'half';".to_owned()),
        ] {
            let response = run(name, &code);
            ensure!(response.is_err(), "{response:?}");
        }
        ensure!(run("fine", "echo 'fine';")?.body == "fine");
        Ok(())
    })
}

#[test]
fn a_script_has_a_protected_file_sent_and_goes_on_with_its_work() -> Result<()> {
    enter::lab(|| {
        write("../private/a.pdf", "an invoice")?;
        let _running = start(&[], &format!("http.downloads.'/private' = '/run/lab/private'\n{}", rule()))?;
        for (name, header) in [
            ("accel", "X-Accel-Redirect: /private/a.pdf"),
            ("sendfile", "X-Sendfile: /run/lab/private/a.pdf"),
        ] {
            let code = format!("header('Content-Type: application/pdf'); header('{header}'); echo 'unused';");
            let whole = run(name, &code)?;
            ensure!(whole.body == "an invoice" && !whole.head.contains("private"), "{whole:?}");
            ensure!(whole.header("Content-Type") == Some("application/pdf"), "{whole:?}");
            let part = client::send(SITE, &format!("GET /{name}.php"), &["Range: bytes=3-"], b"")?;
            ensure!(part.status == 206 && part.body == "invoice", "{part:?}");
            let posted = client::send(SITE, &format!("POST /{name}.php"), &[], &client::numbers(300_000))?;
            ensure!(posted.body == "an invoice", "{posted:?}");
        }
        let late = "header('X-Sendfile: /private/a.pdf'); flush(); usleep(200000); touch('done');";
        ensure!(run("late", late)?.body == "an invoice");
        wait::until(LIMIT, "the end of the script", || {
            Ok(Path::new(ROOT).join("done").exists().then_some(()))
        })
    })
}

#[test]
fn a_malformed_header_line_is_dropped_and_logged() -> Result<()> {
    enter::lab(|| {
        let (_pool, node) = start(&[], &rule())?;
        let response = run("save", "header('X-Type', 'json'); header('Content-Length: '); echo 'saved';")?;
        ensure!(response.status == 200 && response.body == "saved", "{response:?}");
        let is_report = |line: &str| line.contains("/save.php") && line.contains("\"X-Type\"");
        wait::until(LIMIT, "the log", || Ok(node.process.log().lines().any(is_report).then_some(())))
    })
}

#[test]
fn a_response_keeps_its_status_and_is_streamed_compressed_and_buffered() -> Result<()> {
    enter::lab(|| {
        let _running = start(&[], &format!("http.compress = true\n{}", rule()))?;
        let moved =
            run("moved", "setcookie('a', '1'); setcookie('b', '2'); header('Location: /new', true, 303);")?;
        ensure!(moved.status == 303 && moved.head.matches("Set-Cookie").count() == 2, "{moved:?}");
        ensure!(moved.header("Date").is_some() && moved.header("Status").is_none(), "{moved:?}");

        write("sized.php", "<?php header('Content-Length: 4'); echo \"page\\n\";")?;
        ensure!(get("/sized.php")?.body == "page");
        let mut head = String::new();
        client::begin(SITE, "HEAD /sized.php", &[], 0)?.read_to_string(&mut head)?;
        ensure!(head.contains("Content-Length: 4\r\n") && head.ends_with("\r\n\r\n"), "{head}");

        write("large.php", "<?php for ($i = 0; $i < 20; $i++) echo str_repeat('0123456789', 100000);")?;
        let curl = format!(
            "curl -sS --compressed -D /run/lab/head -H 'Host: app.test' http://{SITE}/large.php | wc -c"
        );
        ensure!(cygnet_lab::command::run("sh", &["-c", &curl])?.trim() == "20000000");
        ensure!(std::fs::read_to_string("/run/lab/head")?.contains("Content-Encoding: gzip"));

        // More clients than workers do not read their responses.
        let slow = [(); 3].map(|()| client::begin(SITE, "GET /large.php", &[], 0));
        ensure!(run("quick", "echo 'quick';")?.body == "quick");
        for stream in slow {
            ensure!(client::receive(stream?)?.body == "0123456789".repeat(2_000_000));
        }

        let wait = "while (!file_exists('/run/lab/go')) usleep(10000);";
        ensure!(run("early", &format!("echo 'early'; fastcgi_finish_request(); {wait}"))?.body == "early");
        write("events.php", &format!("<?php echo 'first'; flush(); {wait}"))?;
        let mut events = client::begin(SITE, "GET /events.php", &[], 0)?;
        let mut received = Vec::new();
        while !received.ends_with(b"first") {
            let mut byte = [0];
            events.read_exact(&mut byte)?;
            received.extend(byte);
        }
        write("../go", "")
    })
}

/// A script that responds, waits for the file `go`, prints more than the sockets hold, and only then does its work.
fn working_late(headers: &str) -> String {
    format!(
        "<?php {headers} echo 'ok'; flush(); while (!file_exists('/run/lab/go')) usleep(10000);
        for ($i = 0; $i < 20; $i++) {{ echo str_repeat(' ', 100000); flush(); }}
        error_log('late ' . $_SERVER['QUERY_STRING']); unlink('/run/lab/go'); touch('/run/lab/done');"
    )
}

fn let_it_work() -> Result<()> {
    write("../go", "")?;
    wait::until(LIMIT, "the script's work", || Ok(std::fs::remove_file("/run/lab/done").ok()))
}

#[test]
fn a_script_finishes_its_work_after_its_response() -> Result<()> {
    enter::lab(|| {
        let (_pool, node) = start(&[], &rule())?;
        for (name, headers, status) in [
            ("sized", "header('Content-Length: 2');", 200),
            ("empty", "header('Content-Length: 0');", 200),
            ("bodiless", "http_response_code(204);", 204),
        ] {
            write("late.php", &working_late(headers))?;
            ensure!(get(&format!("/late.php?{name}"))?.status == status);
            let_it_work()?;
            let message = format!("late {name}");
            wait::until(LIMIT, &message, || Ok(node.process.log().contains(&message).then_some(())))?;
        }

        get("/late.php")?;
        node.process.signal(Signal::Term)?;
        // A node that does not wait for the script has gone by then.
        std::thread::sleep(std::time::Duration::from_secs(2));
        let_it_work()
    })
}

#[test]
fn a_script_is_read_after_its_response_only_until_the_response_timeout() -> Result<()> {
    enter::lab(|| {
        let _running = start(&[], &format!("http.response_timeout = '2s'\n{}", rule()))?;
        let endless = "register_shutdown_function('touch', '/run/lab/stopped'); header('Content-Length: 2');
            while (true) { echo 'ok'; flush(); usleep(10000); }";
        ensure!(run("endless", endless)?.body == "ok");
        wait::until(LIMIT, "the script's end", || Ok(Path::new("/run/lab/stopped").exists().then_some(())))
    })
}

#[test]
fn a_script_that_responds_early_does_not_wait_for_the_rest_of_the_body() -> Result<()> {
    enter::lab(|| {
        let keys = format!(
            "http.response_timeout = '10m'\nrule = [{{ files = '{ROOT}', scripts = '/*.php', buffer = false }}]"
        );
        let _running = start(&[], &keys)?;
        let code = "<?php http_response_code(204); echo 'ok'; flush();
            file_get_contents('php://input'); touch('/run/lab/done');";
        write("early.php", code)?;
        let mut upload = client::begin(SITE, "PUT /early.php", &[], 1000)?;
        let mut status = [0; 12];
        upload.read_exact(&mut status)?;
        ensure!(&status == b"HTTP/1.1 204");
        let_it_work()
    })
}

#[test]
fn standard_error_is_logged_within_its_limits() -> Result<()> {
    enter::lab(|| {
        let (_pool, node) = start(&[], &rule())?;
        let lines = || -> Vec<String> {
            node.process
                .log()
                .lines()
                .filter(|line| line.contains("standard error"))
                .map(str::to_owned)
                .collect()
        };
        let await_text = |text: &str| {
            wait::until(LIMIT, text, || Ok(lines().into_iter().find(|line| line.contains(text))))
        };
        ensure!(run("warn", r#"echo $unknown; error_log("a\nb\e[0m"); echo 'page';"#)?.body == "page");
        ensure!(await_text("Undefined variable $unknown")?.contains("\"/warn.php\""));
        await_text(r"a\nb\u{1b}[0m")?;

        let flood = "for ($i = 0; $i < 1000; $i++) error_log(str_repeat('#', 500)); unknown();";
        ensure!(run("flood", flood)?.status == 500);
        ensure!(await_text("undefined function unknown()")?.contains("bytes omitted]"));
        let logged = lines().concat().matches('#').count();
        ensure!((7000..=8192).contains(&logged), "{logged} bytes");
        Ok(())
    })
}

#[test]
fn the_ping_checks_a_pool_and_the_test_of_a_site_runs_its_script() -> Result<()> {
    enter::lab(|| {
        let checked = |keys: &str| {
            site(&format!(
                "{}\ncheck = {{ type = 'fastcgi', interval = '200ms', timeout = '5s'{keys} }}",
                rule()
            ))
        };
        write("index.php", "<?php file_put_contents('/run/lab/agent', $_SERVER['HTTP_USER_AGENT']);")?;
        let (pool, node) = start(&[], &rule())?;
        node.apply(&checked(", contains = 'pong'").replace("http.test = false", ""))?;
        let await_servers = |text: &str| {
            wait::until(LIMIT, text, || {
                Ok(node.json(&["server", "list"])?.to_string().contains(text).then_some(()))
            })
        };
        await_servers("\"up\"")?;
        wait::until(LIMIT, "the test of the site", || {
            Ok(std::fs::read_to_string("/run/lab/agent").ok().filter(|agent| agent == "cygnet-check"))
        })?;
        let refusal = node.apply(&checked(", path = '/other'")).err().map(|error| error.to_string());
        ensure!(refusal.as_ref().is_some_and(|text| text.contains("ping.path = /other")), "{refusal:?}");
        drop(pool);
        await_servers("\"down\"")
    })
}
