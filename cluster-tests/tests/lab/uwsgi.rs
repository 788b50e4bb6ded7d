//! uWSGI's `http-socket` closes each connection after its response, and does not announce that.

use std::process::Command;

use anyhow::{Result, ensure};
use cygnet_lab::enter::{self, FILES};
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::process::Process;
use cygnet_lab::solo::Solo;
use cygnet_lab::{command, wait};

/// Works for a moment after each response, while its connection is still open.
const APPLICATION: &str = "
import time
class Response(list):
    def close(self): time.sleep(0.02)
def application(environ, start):
    environ['wsgi.input'].read(int(environ.get('CONTENT_LENGTH') or 0))
    start('200 OK', [('Content-Length', '3')])
    return Response([b'ok\\n'])
";

#[test]
fn no_post_to_uwsgi_fails() -> Result<()> {
    enter::lab(|| {
        let file = format!("{FILES}/application.py");
        std::fs::write(&file, APPLICATION)?;
        let mut uwsgi = Command::new("uwsgi-core");
        uwsgi.args([
            "--plugin",
            "python3",
            "--http-socket",
            "127.0.0.1:3000",
            "--threads",
            "2",
            "--wsgi-file",
            &file,
        ]);
        let _server = Process::start("uwsgi", uwsgi)?;
        let curl =
            |arguments: &[&str]| command::run("curl", &[&["-s", "--noproxy", "*"], arguments].concat());
        wait::until(LIMIT, "uWSGI", || Ok(curl(&["http://127.0.0.1:3000/"]).ok()))?;
        let _node = Solo::start(
            "[[site]]\nnames = ['*']\nlisten = ['127.0.0.1:8080']\ntls = false\nservers = ['127.0.0.1:3000']",
        )?;
        let responses = curl(&["-d", "x=1", "http://127.0.0.1:8080/[1-100]"])?;
        ensure!(responses == "ok\n".repeat(100), "{responses}");
        Ok(())
    })
}
