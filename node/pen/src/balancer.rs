//! The running balancer: keeps the workers in step with Pen's state.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::events::EventLog;
use cygnet_config::model::{Acl, AclMatch, Endpoint, Server, Service, Transport};
use cygnet_traffic::access::Permits;
use cygnet_traffic::access::acl::AccessList;
use cygnet_traffic::access::geo::Countries;
use cygnet_traffic::clients::{CLIENTS_MAX, ClientTable};
use cygnet_traffic::plan::{Admin, Plan, Registry, ServicePlan, SourceAddress, check_files};
use cygnet_traffic::proxy::{ListenError, Settings, Workers};
use cygnet_traffic::tls::TICKET_ROTATION;
use tokio::time::Instant;

use super::accounts::Accounts;
use super::control::{Control, ControlEvent, Request};
use super::direct::Direct;
use super::logs::{Logs, Sink, Writer};
use super::messages::Messages;
use super::observe::TrafficObserver;
use super::signals::{SignalAction, Signals};
use super::stats::{self, LiveStatistics};
use super::system::System;
use super::{
    COUNTRIES, CommandOutput, Effect, Environment, Files, LogTarget, Names, Pen, ServerId, pages,
    penctl_refusals,
};

/// Interval for reading new events of the data path.
const EVENTS_EVERY: Duration = Duration::from_secs(1);
/// Interval for checking certificates and OCSP responses.
const FILES_EVERY: Duration = Duration::from_secs(10);
/// Time limit for the last responses when the process ends.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct Balancer {
    pen: Pen,
    workers: Workers,
    registry: Registry,
    clients: Arc<ClientTable>,
    observer: Arc<TrafficObserver>,
    writer: Writer,
    messages: Messages,
    events: EventLog,
    /// The sequence number of the last reported event.
    last_reported_event: u64,
    /// How often the configuration file was read.
    config_reads: u64,
    /// Set if `dsr_if` was given before the start.
    direct: Option<Direct>,
    ending: bool,
}

impl Balancer {
    /// Binds the listening address, which may need root. No client is served before [`Self::open`]. An error
    /// is fatal.
    pub(super) fn start(pen: Pen, messages: Messages) -> Result<Self, String> {
        let events = EventLog::default();
        let slots = usize::try_from(pen.clients_max).unwrap_or(1);
        // For more clients than the default table can grow to, allocate twice as many slots: full buckets would
        // forget clients.
        let clients = if slots > CLIENTS_MAX { ClientTable::new(2 * slots) } else { ClientTable::default() };
        let clients = Arc::new(clients);
        let (logs, writer) = Logs::start(messages.clone()).map_err(|error| format!("log: {error}"))?;
        let observer = Arc::new(TrafficObserver::new(Accounts::new(pen.workers, slots), logs));
        let settings = Settings {
            workers: pen.workers,
            connections_max: usize::try_from(pen.conn_max).ok(),
            pending_max: usize::try_from(pen.pending_max).ok(),
            accepts_max: usize::try_from(pen.multi_accept).ok(),
            backlog: Some(pen.listen_queue),
            closed: true,
            events: events.clone(),
            ..Settings::default()
        };
        let workers = Workers::start(settings, &clients).map_err(|error| format!("workers: {error}"))?;
        let registry = Registry::new(pen.workers).observed_by(Arc::clone(&observer) as _);
        let mut balancer = Self {
            pen,
            workers,
            registry,
            clients,
            observer,
            writer,
            messages,
            events,
            last_reported_event: 0,
            config_reads: 1,
            direct: None,
            ending: false,
        };
        balancer.find_countries()?;
        balancer.start_direct()?;
        balancer.apply()?;
        Ok(balancer)
    }

    /// Starts to accept clients, after everything that could end the process. An error is fatal.
    pub(super) fn open(&self) -> Result<(), String> {
        self.workers.open().map_err(|errors| unbound(&errors))
    }

    pub(super) fn pen(&self) -> &Pen {
        &self.pen
    }

    /// Opens the log of the command line.
    pub(super) fn open_log(&mut self) -> Result<(), String> {
        self.switch_log(self.pen.log.clone().as_ref())
    }

    /// Serves until a signal or a command ends the balancer.
    pub(super) async fn serve(&mut self, control: &mut Control, signals: &mut Signals) {
        let mut news = tokio::time::interval(EVENTS_EVERY);
        news.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        let mut files = tokio::time::interval(FILES_EVERY);
        let mut tickets = tokio::time::interval_at(Instant::now() + TICKET_ROTATION, TICKET_ROTATION);
        let observer = Arc::clone(&self.observer);
        while !self.ending {
            tokio::select! {
                action = signals.next() => self.handle_signal(action),
                said = control.next() => match said {
                    ControlEvent::Client(stream, peer) => {
                        if peer.is_none_or(|peer| self.may_control(peer)) {
                            control.serve(stream);
                        }
                    }
                    ControlEvent::Request(Request { line, reply }) => {
                        // The response is dropped if the client has disconnected.
                        let _ = reply.send(self.command(&line));
                    }
                },
                () = observer.blacklisted.notified() => self.report_events(),
                _ = news.tick() => self.report_events(),
                _ = files.tick() => self.refresh_files(),
                _ = tickets.tick() => {
                    if let Err(error) = self.registry.rotate_tickets() {
                        self.messages.report(error);
                    }
                }
            }
        }
        self.report_events();
        control.close();
        control.finish(RESPONSE_TIMEOUT).await;
    }

    /// Shuts down: closes the connections, and writes the rest of the log.
    pub(super) fn end(self) {
        if self.pen.debug > 0 {
            self.messages.report("Quitting");
            self.messages.report(format_args!("Read configuration {} times", self.config_reads));
            self.messages.report("Exiting, cleaning up...");
        }
        self.workers.stop(Duration::ZERO);
        self.observer.logs.end(self.writer);
    }

    /// Whether the access list for control connections permits this address.
    fn may_control(&self, peer: IpAddr) -> bool {
        let Some(entries) = self.pen.acls.get(self.pen.control_acl) else { return false };
        let list = Acl { name: String::new(), entries: entries.clone() };
        AccessList::new(&list, self.registry.countries().as_ref()).permits(peer)
    }

    fn handle_signal(&mut self, action: SignalAction) {
        match action {
            SignalAction::Reload => self.reload(),
            SignalAction::Statistics => self.statistics(),
            SignalAction::Abort => std::process::abort(),
            SignalAction::End => self.ending = true,
        }
    }

    /// Opens the log file again, because it may have been rotated, then runs the configuration file again.
    fn reload(&mut self) {
        let log = self.pen.log.clone();
        if let Some(LogTarget::File(_)) = &log
            && let Err(why) = self.switch_log(log.as_ref())
        {
            self.messages.report(why);
        }
        if self.pen.config_file.is_none() {
            return;
        }
        self.config_reads += 1;
        let response = self.run(Pen::read_configuration);
        print(&response);
    }

    fn statistics(&mut self) {
        let stats = self.stats();
        let Some(file) = &self.pen.web_stats else {
            pages::text(&self.pen, &stats).iter().for_each(|line| self.messages.report(line));
            return;
        };
        let page = pages::html(&self.pen, &stats);
        if let Err(error) = std::fs::write(file, page) {
            self.messages.report(format_args!("{}: {error}", file.display()));
        }
    }

    fn command(&mut self, line: &str) -> String {
        self.run(|pen, environment| pen.command(line, environment))
    }

    /// Runs commands and performs their effects. If an effect fails, the previous state is restored. If only
    /// the TLS settings are unusable, only these are restored.
    fn run(&mut self, commands: impl FnOnce(&mut Pen, Environment<'_>) -> CommandOutput) -> String {
        let before = self.pen.clone();
        let mut pen = self.pen.clone();
        let stats = self.stats();
        let outcome = commands(&mut pen, Environment { statistics: &stats, names: &System, files: &System });
        let tls = check_tls(&mut pen, &before);
        self.pen = pen;
        let done = outcome.effects.into_iter().try_for_each(|effect| self.perform(effect));
        let failed = done.is_err();
        let Err(why) = done.and(tls) else { return outcome.response };
        self.messages.report(&why);
        if failed {
            self.pen = before;
            if let Err(why) = self.apply() {
                self.messages.report(why);
            }
        }
        penctl_refusals::refusal(why)
    }

    fn perform(&mut self, effect: Effect) -> Result<(), String> {
        match effect {
            Effect::Apply | Effect::Listen => self.apply(),
            Effect::Log(target) => self.switch_log(target.as_ref()),
            Effect::ReadOcsp => {
                self.apply()?;
                self.refresh_files();
                Ok(())
            }
            Effect::Close(number) => {
                // The connection may have ended already, which is no error.
                let _ = self.workers.close(stats::id_of(number, self.pen.workers));
                Ok(())
            }
            Effect::Blacklist { server, seconds } => {
                self.blacklist(server, seconds);
                Ok(())
            }
            Effect::Exit => {
                self.ending = true;
                Ok(())
            }
            Effect::Print(text) => {
                print(&text);
                Ok(())
            }
            Effect::Message(text) => {
                self.messages.report(text);
                Ok(())
            }
        }
    }

    /// Reads the country database if one is named or needed. The one in use stays until the file changes, or
    /// as long as it cannot be read (in the chroot it does not exist).
    fn find_countries(&self) -> Result<(), String> {
        let named = self.pen.countries.as_deref();
        let needed = self.pen.acls.iter().flatten().any(|entry| matches!(entry.who, AclMatch::Country(_)));
        if named.is_none() && !needed {
            return Ok(());
        }
        let before = self.registry.countries();
        let opened = match System.countries(named).or_else(|| named.map(Path::to_owned)) {
            Some(file) => Countries::open(&file, before.as_ref()).map_err(|error| error.to_string()),
            None => Err(format!("there is no country database in {}", COUNTRIES.join(" or "))),
        };
        match opened {
            Ok(countries) => self.registry.use_countries(Some(countries)),
            Err(why) if before.is_none() => return Err(why),
            Err(_) => {}
        }
        Ok(())
    }

    /// Starts direct server return, if configured. This is not possible later, in Pen neither, because it
    /// needs privileges that are given up.
    fn start_direct(&mut self) -> Result<(), String> {
        let Some(interface) = self.pen.dsr_if.clone() else { return Ok(()) };
        let plan = self.plan();
        let service = plan.services.first().ok_or("there is nothing to serve")?;
        self.direct = Some(Direct::start(&self.pen, &interface, service, self.workers.clock())?);
        Ok(())
    }

    fn plan(&self) -> Plan {
        let mut config = self.pen.config();
        if self.direct.is_some() {
            // Frames are taken directly from the interface, so there is nothing to listen on.
            config.services.iter_mut().for_each(|service| service.listen.clear());
        }
        self.registry.plan(&config, &self.clients, &|_, _| Admin::Ready, &start_of)
    }

    /// Applies the current state to the data path.
    fn apply(&mut self) -> Result<(), String> {
        self.try_listener()?;
        let Pen { clients_max, tracking, debug, ascii, foreground, .. } = self.pen;
        self.observer.accounts.grow(usize::try_from(clients_max).unwrap_or(0));
        self.observer.accounts.set_tracking(i64::from(tracking));
        self.observer.set_dumping(debug >= 3 && foreground, ascii);
        self.find_countries()?;
        let limit = |max: i32| usize::try_from(max).ok();
        self.workers.limit(limit(self.pen.conn_max), limit(self.pen.pending_max));
        let plan = self.plan();
        if let Some(fault) = plan.faults.iter().find(|fault| !fault.kept) {
            return Err(format!("Unable to create default context: {}", fault.text));
        }
        plan.faults.iter().for_each(|fault| self.messages.report(&fault.text));
        if let Some(service) = plan.services.first() {
            self.observer.set_servers(shown_addresses(service));
            if let Some(direct) = &self.direct {
                direct.update(&self.pen, service, self.registry.countries().as_ref());
            }
        }
        self.workers.apply(&Arc::new(plan)).map_err(|errors| unbound(&errors))
    }

    /// Reads certificates and OCSP responses again if they have changed.
    fn refresh_files(&self) {
        self.registry.refresh_files().faults.iter().for_each(|fault| self.messages.report(&fault.text));
    }

    /// Tests a new listener before the old one is closed, because a process without root could not open the
    /// old one again. The test is needed because the workers also listen on addresses that do not exist yet,
    /// which Pen does not.
    fn try_listener(&self) -> Result<(), String> {
        let Some(listen) = &self.pen.listen else { return Ok(()) };
        if self.workers.listening().iter().any(|at| at.endpoint == *listen) {
            return Ok(());
        }
        can_bind(&self.pen, listen).map_err(|error| format!("can't bind local address ({listen}: {error})"))
    }

    fn switch_log(&mut self, target: Option<&LogTarget>) -> Result<(), String> {
        let sink = target.map(open_sink).transpose()?;
        self.observer.logs.switch(sink);
        Ok(())
    }

    /// Blacklists a server for this many seconds from now; 0: removes it from the blacklist.
    pub(super) fn blacklist(&self, id: ServerId, seconds: u32) {
        let Some(service) = stats::service(&self.workers) else { return };
        if let Some(server) = stats::find(&service, id) {
            let time = Duration::from_secs(u64::from(seconds));
            server.state.fixed_blacklist.set(self.workers.now(), time, service.settings.blacklist);
        }
    }

    fn stats(&self) -> LiveStatistics<'_> {
        let conn_max = usize::try_from(self.pen.conn_max).unwrap_or(0);
        let has_countries = self.registry.countries().is_some();
        LiveStatistics {
            workers: &self.workers,
            observer: &self.observer,
            conn_max,
            threads: self.pen.workers,
            has_countries,
        }
    }

    /// Reports new events of the data path to the administrator.
    fn report_events(&mut self) {
        for event in self.events.after(self.last_reported_event) {
            self.last_reported_event = event.sequence;
            let because = if event.why.is_empty() { String::new() } else { format!(": {}", event.why) };
            self.messages.report(format_args!("{}{because}", event.what));
        }
    }
}

/// Accepts new TLS settings if the certificate and its key can be read, which a process without root may not
/// be allowed to do. Otherwise restores the previous settings and returns the reason.
fn check_tls(pen: &mut Pen, before: &Pen) -> Result<(), String> {
    if pen.tls_listen() == before.tls_listen() {
        return Ok(());
    }
    let Some(problem) = check_files(&pen.config(), None, &Arc::default()).pop() else { return Ok(()) };
    pen.tls = before.tls.clone();
    Err(format!("TLS stays as it was: {}", problem.what))
}

fn unbound(errors: &[ListenError]) -> String {
    let errors: Vec<String> =
        errors.iter().map(|error| format!("{}: {}", error.address, error.error)).collect();
    format!("can't bind local address ({})", errors.join(", "))
}

fn print(text: &str) {
    use std::io::Write;
    // A write error is ignored, because a daemon has no standard output.
    let _ = std::io::stdout().write_all(text.as_bytes());
}

/// The source address of connections to a server: the kernel's choice, unless `source` sets one.
fn start_of(service: &Service, server: &Server) -> Result<SourceAddress, String> {
    let fits =
        |source: &IpAddr| server.address.inet().is_some_and(|address| address.is_ipv4() == source.is_ipv4());
    Ok(service.source.filter(fits).map_or(SourceAddress::Kernel, SourceAddress::Fixed))
}

/// The server addresses for the log, without ports.
fn shown_addresses(service: &ServicePlan) -> Vec<Arc<str>> {
    let shown = |address: &Endpoint| match address {
        Endpoint::Inet(address) => Arc::from(address.ip().to_string()),
        Endpoint::Range(_) | Endpoint::Unix(_) | Endpoint::Named(_) => Arc::from(address.to_string()),
    };
    service.servers.iter().map(|server| shown(&server.address)).collect()
}

fn open_sink(target: &LogTarget) -> Result<Sink, String> {
    match target {
        LogTarget::File(path) => {
            Sink::file(path).map_err(|error| format!("Can't open logfile {}: {error}", path.display()))
        }
        LogTarget::Network { host, port } => {
            let bogus = || format!("Bogus host {host}");
            let address = System.address(host).ok_or_else(bogus)?;
            let port = System.port(port, Transport::Udp).ok_or_else(|| format!("Bogus port {port}"))?;
            Sink::network(SocketAddr::new(address, port)).map_err(|error| format!("{}: {error}", bogus()))
        }
    }
}

/// Checks that the listener can be opened, with a socket that does not listen.
fn can_bind(pen: &Pen, listen: &Endpoint) -> std::io::Result<()> {
    use socket2::{Domain, Socket, Type};
    let Endpoint::Inet(address) = listen else { return Ok(()) };
    if pen.dsr_if.is_some() {
        return Ok(());
    }
    let kind = match pen.transport {
        Transport::Tcp => Type::STREAM,
        Transport::Udp => Type::DGRAM,
    };
    let socket = Socket::new(Domain::for_address(*address), kind, None)?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)?;
    socket.bind(&(*address).into())
}

#[cfg(test)]
mod tests;
