//! Commands that show statistics, and `close`.

use super::{Refusal, Response, Run, line, whole};
use crate::environment::Effect;
use crate::pages;

/// Default period of `recent`, seconds.
const RECENT_DEFAULT: i32 = 300;

impl Run<'_> {
    pub(super) fn statistic(&mut self, word: &str, args: &[&str]) -> Response {
        match word {
            "close" => self.close(args),
            "connection" => self.connection(args),
            "control" => Ok(line(self.pen.control.as_deref().unwrap_or("(null)"))),
            "idlers" => self.idlers(args),
            "mode" => Ok(pages::mode(self.pen)),
            "pid" => Ok(line(self.environment.statistics.pid())),
            "recent" => {
                let seconds = args.first().map_or(Ok(RECENT_DEFAULT), |word| whole("recent", word))?;
                Ok(pages::recent(self.environment.statistics, seconds))
            }
            "servers" => Ok(pages::servers(self.pen, self.environment.statistics)),
            "socket" => self.socket(args),
            _ => self.status(),
        }
    }

    /// Parses the number of a connection. Without an argument it is 0.
    fn connection_number(&self, command: &str, args: &[&str]) -> Result<usize, Refusal> {
        let given = args.first().map_or(Ok(0), |word| whole(command, word))?;
        let connection_number = usize::try_from(given).ok().filter(|_| given < self.pen.conn_max);
        connection_number.ok_or_else(|| Refusal::Pens(format!("Connection {given} out of range\n")))
    }

    fn close(&mut self, args: &[&str]) -> Response {
        let connection_number = self.connection_number("close", args)?;
        self.effects.push(Effect::Close(connection_number));
        Ok(format!("Forcibly closing connection {connection_number}\n"))
    }

    fn connection(&mut self, args: &[&str]) -> Response {
        let connection_number = self.connection_number("connection", args)?;
        let found = self
            .environment
            .statistics
            .connections()
            .into_iter()
            .find(|found| found.number == connection_number);
        Ok(pages::connection(connection_number, found.as_ref()))
    }

    fn idlers(&mut self, args: &[&str]) -> Response {
        if let Some(word) = args.first() {
            self.pen.idlers = whole("idlers", word)?.max(0);
            self.changed = true;
        }
        Ok(format!("Idlers: {}/{}\n", self.environment.statistics.idlers(), self.pen.idlers))
    }

    fn socket(&mut self, args: &[&str]) -> Response {
        let fd = args.first().map_or(Ok(0), |word| whole("socket", word))?;
        let connections = self.environment.statistics.connections();
        let owner =
            connections.iter().find(|found| fd >= 0 && (found.client_fd == fd || found.server_fd == fd));
        let number = owner.and_then(|found| i64::try_from(found.number).ok()).unwrap_or(-1);
        Ok(format!("Socket {fd} belongs to connection {number}\n"))
    }

    /// Returns the status page, and writes it to its file.
    fn status(&mut self) -> Response {
        let failed = || Err(Refusal::Pens("Unable to create webstats\n".to_owned()));
        let Some(file) = &self.pen.web_stats else {
            self.effects
                .push(Effect::Message("Don't know where to write web stats; see -w option".to_owned()));
            return failed();
        };
        let page = pages::html(self.pen, self.environment.statistics);
        match self.environment.files.write(file, page.as_bytes()) {
            Ok(()) => Ok(page),
            Err(error) => {
                self.effects.push(Effect::Message(format!("{}: {error}", file.display())));
                failed()
            }
        }
    }
}
