// The entry point: polls what the current view needs, and draws it.

/** @import { Child, Client, ClientReport, History, LogEvent, Route, Rules, Snapshot, Stats, Status } from "./types.js" */

import { ApiError, get, getEvents } from "./api.js";
import { h, mount, redraw } from "./dom.js";
import { Feed } from "./feed.js";
import { time } from "./format.js";
import { headline } from "./headline.js";
import { footer, header, showInTab } from "./parts/frame.js";
import { verdictBanner, verdictLine } from "./parts/verdict.js";
import { empty, notice } from "./parts/widgets.js";
import { currentRoute } from "./route.js";
import { getStats, getStatus, statsPath } from "./selection.js";
import { certificatesView } from "./views/certificates.js";
import { eventsView } from "./views/events.js";
import { overview } from "./views/overview.js";
import { serviceView } from "./views/service.js";
import { servicesView } from "./views/services.js";
import { trafficView } from "./views/traffic.js";

const TICK_MS = 200;
const CLIENTS_MAX = 10;

/** @type {Map<string, (snapshot: Snapshot) => Child>} */
const VIEWS = new Map([
  ["services", servicesView],
  ["traffic", trafficView],
  ["certificates", certificatesView],
  ["events", eventsView],
]);

/** @type {Feed<Status>} */
const status = new Feed(1000, loadStatus);
/** @type {Feed<Stats>} */
const stats = new Feed(2000, loadStats);
/** @type {Feed<History>} */
const history = new Feed(5000, get);
/** @type {Feed<Rules>} */
const rules = new Feed(5000, async (path) => (await get(path)).services[0] ?? {});
/** @type {Feed<Client[]>} */
const clients = new Feed(5000, async (path) => (await get(path)).rows);
/** @type {Feed<ClientReport>} */
const failures = new Feed(5000, get);
/** @type {Feed<LogEvent[]>} */
const events = new Feed(3000, getEvents);

let route = readRoute();
/** The route for which the figures were selected. */
let statsRoute = route;

/** @returns {Route} */
function readRoute() {
  const found = currentRoute();
  const view = VIEWS.has(found.view) ? found.view : "";
  return { ...found, view, service: view === "services" ? found.service : null };
}

async function loadStats() {
  const requested = route;
  const next = await getStats(statsPath(requested));
  statsRoute = requested;
  return next;
}

/** @returns {Promise<Status>} */
async function loadStatus() {
  const next = await getStatus();
  const before = status.value ?? next;
  // Each version of the program brings its own page. An older build may have the same version, but no incidents.
  if (before.program !== next.program || (before.incidents && !next.incidents)) location.reload();
  /** @param {Status} it */
  const digest = (it) => [it.summary, ...it.incidents.map((incident) => incident.title)].join();
  if (digest(before) !== digest(next)) {
    stats.expire();
    events.expire();
  }
  return next;
}

function poll() {
  // Each further request would open the login dialog again, or count as a failed login.
  if (status.error instanceof ApiError && status.error.status === 401) return;
  status.poll("v1/status");
  stats.poll("v1/stats");
  // A hidden tab shows only the headline, in its title and icon.
  if (document.hidden) return;
  const { view, service } = route;
  const hasTraffic = stats.value?.services.some(({ name }) => service === null || name === service) ?? false;
  const showsTraffic = hasTraffic && (view === "traffic" || service !== null);
  const filter = service === null ? "" : `service=${encodeURIComponent(service)}`;
  history.poll(showsTraffic || (hasTraffic && view === "") ? `v1/stats/history?${filter}` : null);
  const busiest = `v1/connections?by=client&cluster=true&over_ms=1000&limit=${CLIENTS_MAX}&${filter}`;
  clients.poll(showsTraffic && !stats.value?.public ? busiest : null);
  const client = route.query.get("client");
  const failed = `v1/failures?${filter}${client ? `&client=${encodeURIComponent(client)}` : ""}`;
  failures.poll(hasTraffic && service !== null && !stats.value?.public ? failed : null);
  rules.poll(showsTraffic && service !== null ? `v1/stats?limit=1&${filter}` : null);
  events.poll(view === "events" ? "all" : view === "" || service !== null ? "distinct" : null);
}

/** @returns {Snapshot | null} */
function snapshot() {
  if (status.value === null || stats.value === null) return null;
  return {
    route,
    status: status.value,
    stats: stats.value,
    history: history.value,
    rules: rules.value,
    clients: clients.value,
    failures: failures.value,
    failuresError: failures.error instanceof Error ? failures.error.message : null,
    events: events.value,
    isOffline: status.isStale,
  };
}

function page() {
  const [verdict, data] = [headline(status, status.value?.worst ?? (stats.isStale ? null : stats.value)), snapshot()];
  const view = route.service === null ? (VIEWS.get(route.view) ?? overview) : serviceView;
  const isOverview = view === overview || data === null;
  const figuresAge = data === null ? "There are no figures yet" : `The figures are from ${time(stats.updatedAt)}`;
  const staleness = status.isStale ? "stale" : stats.isStale ? "stale-figures" : "";
  const isLoading = stats.value?.selection && (statsRoute.view !== route.view || statsRoute.service !== route.service);
  showInTab(verdict, status.value);
  return [
    header(route, status.value, status.isStale),
    h(
      "main",
      { id: "main", tabindex: -1 },
      isOverview ? verdictBanner(verdict, data) : verdictLine(verdict),
      stats.isStale && !status.isStale && notice(`${figuresAge}: the node is slow to send them.`),
      data && h("div", { class: `view ${staleness}`, key: route.view }, isLoading ? empty("Loading…") : view(data)),
    ),
    footer(status.value),
  ];
}

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

addEventListener("hashchange", () => {
  const before = route;
  route = readRoute();
  if (statsPath(before) !== statsPath(route) && status.value?.worst) stats.expire();
  poll();
  redraw();
  if (before.view === route.view && before.service === route.service) return;
  scrollTo(0, 0);
  byId("main").focus({ preventScroll: true });
});

addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target instanceof HTMLInputElement) return;
  event.preventDefault();
  document.getElementById("search")?.focus();
});

// The picture of the cluster depends on the width.
addEventListener("resize", redraw);

mount(byId("root"), page);
poll();
setInterval(poll, TICK_MS);
// A node that hangs sends no response that would cause a redraw.
setInterval(() => (status.isStale || stats.isStale) && redraw(), 1000);
