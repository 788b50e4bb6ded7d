//! The clients. Each has its own address, and sends one request in each round: half of them on a new connection, and
//! half within a session.

use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cygnet_lab::pair::CLIENT;
use cygnet_lab::peers::cygnet::LIMIT;
use cygnet_lab::{inside, wait};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::error::Elapsed;
use tokio::time::{sleep, sleep_until, timeout};

use super::measures::{Fate, History, ROUND, Request};
use super::services::Service;
use super::wire::{Connection, Connector, PASSWORD, PING, Response, SHORT, SLOW, UPGRADE};

/// Leaves a balancer the time to try another server after its connect timeout of 3 s.
pub(super) const TCP_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const UDP_TIMEOUT: Duration = Duration::from_millis(1500);
/// The offset between the schedules of two services, which evens the load out.
const STAGGER: Duration = Duration::from_millis(67);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Login {
    Admitted,
    Refused,
}

pub(super) struct Clients {
    runtime: Runtime,
    connector: Arc<Connector>,
    services: Vec<Service>,
    /// The user of basic authentication.
    user: Option<&'static str>,
    clients: Vec<Arc<Client>>,
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<Option<Connection>>>,
    /// The sessions that have survived. They stay open, so that the balancer can count them.
    open: Vec<Connection>,
}

impl Clients {
    /// Waits until all services respond, opens the sessions, and starts the rounds.
    pub(super) fn start(services: &[Service], user: Option<&'static str>) -> Result<Self> {
        let mut all = Self {
            runtime: inside::runtime(CLIENT)?,
            connector: Arc::new(Connector::new()?),
            services: services.to_vec(),
            user,
            clients: Vec::new(),
            stop: watch::Sender::new(false),
            tasks: Vec::new(),
            open: Vec::new(),
        };
        for &service in services {
            let scout = all.client(service, u8::MAX);
            let what = format!("a response from {}", service.name());
            wait::until(LIMIT, &what, || Ok(all.run(Arc::clone(&scout).request(SHORT))?.then_some(())))?;
        }
        // One after the other and before any other request, so that round robin divides the sessions evenly.
        let start = Instant::now();
        for &service in services {
            for number in service.kind.clients..2 * service.kind.clients {
                let client = all.client(service, number);
                let connection =
                    all.run(Arc::clone(&client).open_session())?.with_context(|| service.name())?;
                let rounds = all.rounds(start, service, number);
                all.tasks.push(all.runtime.spawn(Arc::clone(&client).keep_session(connection, rounds)));
                all.clients.push(client);
            }
        }
        let start = Instant::now();
        for &service in services {
            for number in 0..service.kind.clients {
                let client = all.client(service, number);
                let rounds = all.rounds(start, service, number);
                all.tasks.push(all.runtime.spawn(Arc::clone(&client).keep_connecting(rounds)));
                all.clients.push(client);
            }
        }
        Ok(all)
    }

    fn client(&self, service: Service, number: u8) -> Arc<Client> {
        self.client_as(self.user, service, number)
    }

    fn client_as(&self, user: Option<&'static str>, service: Service, number: u8) -> Arc<Client> {
        Arc::new(Client {
            user,
            service,
            address: IpAddr::from([10, 128, service.number + 1, number]),
            connector: Arc::clone(&self.connector),
            cookie: Mutex::default(),
            history: Mutex::default(),
        })
    }

    fn rounds(&self, start: Instant, service: Service, number: u8) -> Rounds {
        let offset = ROUND * u32::from(number % service.kind.clients) / u32::from(service.kind.clients)
            + STAGGER * u32::from(service.number);
        Rounds { next: start + offset, stop: self.stop.subscribe() }
    }

    /// Runs `task` in the clients' node.
    fn run<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> Result<T> {
        Ok(self.runtime.block_on(self.runtime.spawn(task))?)
    }

    /// Measures the longest time by which the clients' thread is behind its schedule from now on.
    pub(super) fn watch_delay(&self) -> watch::Receiver<Duration> {
        let (sender, receiver) = watch::channel(Duration::ZERO);
        self.runtime.spawn(async move {
            while !sender.is_closed() {
                let due = Instant::now() + Duration::from_millis(100);
                sleep_until(due.into()).await;
                sender.send_modify(|longest| *longest = due.elapsed().max(*longest));
            }
        });
        receiver
    }

    /// Makes the clients refuse a balancer's certificate that expires within so many days.
    pub(super) fn require_validity(&self, days: u32) {
        self.connector.required_days.store(days, Ordering::Relaxed);
    }

    /// Sends a round of slow requests from new clients, three times as many as each service has.
    pub(super) fn send_slow_requests(&mut self) {
        for &service in &self.services {
            let count = 3 * service.kind.clients;
            for number in 0..count {
                let client = self.client(service, 2 * service.kind.clients + number);
                self.clients.push(Arc::clone(&client));
                self.tasks.push(self.runtime.spawn(async move {
                    sleep(ROUND * u32::from(number) / u32::from(count)).await;
                    client.request(SLOW).await;
                    None
                }));
            }
        }
    }

    /// Sends a request as `user` to each service. It counts as failed unless it ends as `expected`.
    pub(super) fn log_in(&mut self, user: &'static str, expected: Login) -> Result<()> {
        for &service in &self.services {
            let client = self.client_as(Some(user), service, u8::MAX - 1);
            self.run(Arc::clone(&client).request(SHORT))?;
            if expected == Login::Refused {
                let requests = &mut lock(&client.history).requests;
                requests.retain(|request| {
                    !request.outcome.as_ref().is_err_and(|status| status.contains(" 401 "))
                });
                for request in requests.iter_mut().filter(|request| request.outcome.is_ok()) {
                    request.outcome = Err(format!("{user} was admitted"));
                }
            }
            self.clients.push(client);
        }
        Ok(())
    }

    /// Ends the rounds, and waits for the outstanding responses.
    pub(super) fn finish(&mut self) -> Result<()> {
        self.stop.send_replace(true);
        let mut second_connections = JoinSet::new();
        for &service in self.services.iter().filter(|service| service.kind.is_sticky) {
            second_connections.spawn_on(
                connect_beside_sessions(self.of(service).cloned().collect()),
                self.runtime.handle(),
            );
        }
        self.runtime.block_on(second_connections.join_all());
        for task in self.tasks.drain(..) {
            self.open.extend(self.runtime.block_on(task)?);
        }
        Ok(())
    }

    fn of(&self, service: Service) -> impl Iterator<Item = &Arc<Client>> {
        self.clients.iter().filter(move |client| client.service.number == service.number)
    }

    pub(super) fn histories(&self, service: Service) -> Vec<History> {
        self.of(service).map(|client| lock(&client.history).clone()).collect()
    }
}

/// Tests whether clients that have had only a session are still sticky.
async fn connect_beside_sessions(mut clients: Vec<Arc<Client>>) {
    clients.retain(|client| lock(&client.history).session == Some(Fate::Open));
    // In their original order, round robin could give each the same server by chance.
    clients.sort_by_key(|client| lock(&client.history).machines().last().map(str::to_owned));
    for client in clients {
        client.request(SHORT).await;
    }
}

/// The schedule of one client.
struct Rounds {
    next: Instant,
    stop: watch::Receiver<bool>,
}

impl Rounds {
    /// Waits for the client's next turn. Returns false at the end of the trial.
    async fn wait(&mut self) -> bool {
        let due = self.next;
        self.next += ROUND;
        tokio::select! {
            biased;
            _ = self.stop.changed() => false,
            () = sleep_until(due.into()) => true,
        }
    }
}

struct Client {
    user: Option<&'static str>,
    service: Service,
    address: IpAddr,
    connector: Arc<Connector>,
    cookie: Mutex<Option<String>>,
    history: Mutex<History>,
}

impl Client {
    /// Requests overlap, so that a balancer that hangs gets as many as one that refuses.
    async fn keep_connecting(self: Arc<Self>, mut rounds: Rounds) -> Option<Connection> {
        let mut requests = JoinSet::new();
        while rounds.wait().await {
            requests.spawn(Arc::clone(&self).request(SHORT));
        }
        requests.join_all().await;
        None
    }

    /// Sends a request on a new connection, and returns whether it has succeeded.
    async fn request(self: Arc<Self>, request: &str) -> bool {
        let began = Instant::now();
        let headers = self.headers();
        let exchange = async {
            let mut connection = self.connector.connect(self.service, self.address).await?;
            connection.exchange(request, &headers).await
        };
        self.record(began, self.in_time(exchange).await)
    }

    async fn open_session(self: Arc<Self>) -> Result<Connection> {
        let began = Instant::now();
        let mut connection = self.in_time(self.connector.connect(self.service, self.address)).await?;
        let response = self.in_time(connection.exchange(UPGRADE, &self.headers())).await?;
        lock(&self.history).flow_sources.extend(response.source);
        self.record(began, Ok(response));
        lock(&self.history).session = Some(Fate::Open);
        Ok(connection)
    }

    /// A TCP session ends with its first failure. A UDP flow goes on, and its datagrams count as requests.
    async fn keep_session(
        self: Arc<Self>,
        mut connection: Connection,
        mut rounds: Rounds,
    ) -> Option<Connection> {
        while rounds.wait().await {
            let began = Instant::now();
            let response = self.in_time(connection.exchange(PING, "")).await;
            if self.service.is_udp() {
                lock(&self.history).flow_sources.extend(response.as_ref().ok().and_then(|it| it.source));
                let fate = if self.record(began, response) { Fate::Open } else { Fate::Hung };
                lock(&self.history).session = Some(fate);
            } else if let Err(error) = response {
                lock(&self.history).session =
                    Some(if error.is::<Elapsed>() { Fate::Hung } else { Fate::Reset });
                return None;
            }
        }
        Some(connection)
    }

    fn headers(&self) -> String {
        let mut headers = String::new();
        if let Some(cookie) = &*lock(&self.cookie) {
            headers += &format!("cookie: {cookie}\r\n");
        }
        if let Some(user) = self.user {
            let credentials = openssl::base64::encode_block(format!("{user}:{PASSWORD}").as_bytes());
            headers += &format!("authorization: Basic {credentials}\r\n");
        }
        headers
    }

    async fn in_time<T>(&self, task: impl Future<Output = Result<T>>) -> Result<T> {
        timeout(if self.service.is_udp() { UDP_TIMEOUT } else { TCP_TIMEOUT }, task).await?
    }

    fn record(&self, began: Instant, response: Result<Response>) -> bool {
        if let Ok(Response { cookie: Some(cookie), .. }) = &response {
            *lock(&self.cookie) = Some(cookie.clone());
        }
        let has_succeeded = response.is_ok();
        let outcome = response.map(|response| response.machine).map_err(|error| error.to_string());
        lock(&self.history).requests.push(Request { began, took: began.elapsed(), outcome });
        has_succeeded
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
