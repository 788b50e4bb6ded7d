// Shows what the API of this node says. All texts become text nodes, so none can be markup.
"use strict";

const EVERY_MS = 1000;
const LOAD_EVERY_MS = 10000;
const LOAD_ROW_MS = 15 * 60000;
const SERVERS_MAX = 50;
const CLIENTS_MAX = 8;
const EVENTS_MAX = 30;

const WORDS = {
  OK: ["All is well", "good"],
  DEGRADED: ["Clients are served, but something is wrong", "warning"],
  DOWN: ["Clients are not served", "bad"],
};

const byId = (id) => document.getElementById(id);

async function ask(path) {
  const answer = await fetch(path, { cache: "no-store", signal: AbortSignal.timeout(5000) });
  const body = await answer.json();
  if (!answer.ok) throw Object.assign(new Error(body.error || answer.statusText), { status: answer.status });
  return body;
}

function age(ms) {
  if (ms === null || ms === undefined) return "-";
  if (ms < 1000) return `${ms} ms`;
  const s = Math.floor(ms / 1000);
  if (s < 60) return `${s} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min`;
  if (s < 86400) return `${Math.floor(s / 3600)} h ${Math.floor((s % 3600) / 60)} min`;
  return `${Math.floor(s / 86400)} d ${Math.floor((s % 86400) / 3600)} h`;
}

function size(bytes) {
  for (const unit of ["B", "kB", "MB", "GB"]) {
    if (bytes < 999.5) return `${bytes < 9.95 && unit !== "B" ? bytes.toFixed(1) : Math.round(bytes)} ${unit}`;
    bytes /= 1000;
  }
  return `${bytes.toFixed(1)} TB`;
}

// A cell: a text or number, or [text, class].
function cell(tag, value, head) {
  const element = document.createElement(tag);
  const [text, kind] = Array.isArray(value) ? value : [value, ""];
  element.textContent = text ?? "-";
  if (kind) element.className = kind;
  if (head.startsWith(">")) element.classList.add("number");
  if (head.startsWith("*")) element.classList.add("text");
  return element;
}

// Replaces a table. ">" before a head: numbers; "*": long texts.
function table(id, heads, rows) {
  const place = byId(id);
  place.closest("section").hidden = rows.length === 0;
  const content = JSON.stringify(rows);
  // What has not changed is left alone, so that a selection or a reader's place is not lost.
  if (place.dataset.content === content) return;
  place.dataset.content = content;
  const row = (tag, values) => {
    const line = document.createElement("tr");
    line.append(...values.map((value, at) => cell(tag, value, heads[at])));
    return line;
  };
  const [head, body] = [document.createElement("thead"), document.createElement("tbody")];
  head.append(row("th", heads.map((name) => name.replace(/^[>*]/, ""))));
  head.querySelectorAll("th").forEach((th) => th.setAttribute("scope", "col"));
  body.append(...rows.map((values) => row("td", values)));
  place.replaceChildren(head, body);
}

function verdict(word, kind, summary, title) {
  byId("verdict").className = kind;
  // The live region speaks only when the word changes.
  if (byId("word").textContent !== word) byId("word").textContent = word;
  byId("summary").textContent = summary;
  document.title = title;
}

function reasons(all) {
  const items = all.map(({ verdict: worth, what, remedy }) => {
    const item = document.createElement("li");
    item.className = worth === "OK" ? "unknown" : WORDS[worth]?.[1] ?? "bad";
    for (const text of [what, remedy].filter(Boolean)) {
      const line = document.createElement("span");
      line.textContent = text;
      item.append(line);
    }
    item.lastChild?.classList.add("weak");
    return item;
  });
  byId("reasons").replaceChildren(...items);
}

const yes = (is) => (is ? ["yes", ""] : ["no", "bad"]);

function role(status, member) {
  if (member.witness) return "witness";
  const roles = member.here ? status.vips.map((vip) => vip.role) : Object.values(member.report?.roles ?? {});
  const active = roles.filter((one) => one === "active").length;
  const word = active === 0 ? (roles.length ? "standby" : "-") : active === roles.length ? "active" : `active ${active} of ${roles.length}`;
  return member.connected ? word : [`was ${word}`, "weak"];
}

function show(status) {
  const [word, kind] = WORDS[status.verdict] ?? [status.verdict, "bad"];
  verdict(word, kind, `${status.cluster}: ${status.summary}`, `${status.verdict} - ${status.cluster}`);
  reasons(status.reasons);
  table("nodes", ["Node", "Role", "Ready", "Connected"], status.members.map((member) => {
    const ready = member.here ? status.ready : member.report?.ready;
    return [member.name, role(status, member), member.witness || !member.connected ? "-" : yes(ready), yes(member.connected)];
  }));
  table("vips", ["Name", "Address", "Here", "Holder"], status.vips.map((vip) => [
    vip.name, vip.addresses.join(" "), [vip.role, vip.role === "down" ? "bad" : ""], vip.holder ?? ["nobody", "bad"],
  ]));
  table("services", ["Service", "Listens on", ">Connections", ">Usable servers", ">Refused"], status.services.map((service) => {
    const kind = service.servers_usable === 0 ? "bad" : service.servers_usable < service.servers_enough ? "warning" : "";
    return [service.name, service.listen.join(" "), service.connections, [`${service.servers_usable} of ${service.servers}`, kind], service.failed];
  }));
  byId("footer").textContent = `${status.node}, version ${status.program}, up ${age(status.uptime_ms)}`;
}

// Why a server gets no new clients; [its state, class, rank].
function state(server) {
  const check = server.check;
  const because = check?.reason ? `: ${check.reason}` : "";
  if (server.health === "other-role") return [`in another role${because}`, "", 3];
  if (server.health === "second-primary") return ["a second primary: it gets no clients", "bad", 0];
  if (server.health === "full" || server.health === "starting") return [server.health + because, "warning", 1];
  if (check?.state === "down") return [`down: ${check.reason ?? "its checks fail"}`, "bad", 0];
  if (server.source_problem) return [server.source_problem, "bad", 0];
  if (server.silence) return [`accepts no connection: ${server.silence.why}`, "bad", 0];
  if (server.blacklisted_ms) return [`has failed, is tried again in ${age(server.blacklisted_ms)}`, "warning", 1];
  if (server.machine) return [`drained by ${server.machine.author}: ${server.machine.comment}`, "warning", 2];
  if (server.admin !== "ready") return ["drained", "warning", 2];
  if (server.health === "down") return [`down${because}`, "bad", 0];
  if (server.backup) return ["backup", "", 3];
  if (server.health === "unchecked" && check) return ["not checked yet", "", 3];
  return [check?.state === "up" ? "up" : "in use", "", 3];
}

function showServers({ servers }) {
  const all = servers.map((server) => ({ server, state: state(server) }));
  all.sort((one, other) => one.state[2] - other.state[2]);
  const rows = all.slice(0, SERVERS_MAX).map(({ server, state: [text, kind] }) => [
    server.service, server.name, server.address, [text, kind], server.connections,
  ]);
  if (all.length > SERVERS_MAX) rows.push([`and ${all.length - SERVERS_MAX} more`, "", "", "", ""]);
  table("servers", ["Service", "Server", "Address", "*State", ">Connections"], rows);
}

function showResponses({ counts }) {
  table("responses", ["Service", "Server", ">2xx", ">3xx", ">4xx", ">5xx"], counts.slice(0, SERVERS_MAX).map((count) => {
    const [, successes, redirects, refusals, errors] = count.by_class;
    return [count.service, count.server ?? ["total", "weak"], successes, redirects, refusals, [errors, errors > 0 ? "warning" : ""]];
  }));
}

function showClients({ rows }) {
  // Several nodes only say who they are if several were asked.
  const node = rows.some((row) => row.node) ? ["Node"] : [];
  table("clients", ["Client", ...node, ">Connections", ">In per second", ">Out per second", ">Oldest"], rows.map((row) => [
    row.client, ...node.map(() => row.node), row.connections, size(row.in_per_s), size(row.out_per_s), age(row.age_ms),
  ]));
}

// The points of a quarter of an hour each. Of times, the worst minute counts.
function quarters(points) {
  const rows = new Map();
  for (const point of points) {
    const at = Math.floor((point.unix_ms - 1) / LOAD_ROW_MS) * LOAD_ROW_MS;
    const row = rows.get(at) ?? { over_ms: 0, connections: 0, failed: 0, in: 0, out: 0, half: null, most: null };
    const worse = (one, other) => (other === null ? one : Math.max(one ?? 0, other));
    rows.set(at, {
      over_ms: row.over_ms + point.over_ms,
      connections: row.connections + point.connections,
      failed: row.failed + point.failed,
      in: row.in + point.in_per_s * point.over_ms,
      out: row.out + point.out_per_s * point.over_ms,
      half: worse(row.half, point.first_byte_ms),
      most: worse(row.most, point.first_byte_99_ms),
    });
  }
  return [...rows].reverse();
}

const span = (ms) => (ms === null ? "-" : ms < 1000 ? `${+ms.toPrecision(2)} ms` : `${+(ms / 1000).toPrecision(2)} s`);
const amount = (value) => (value >= 1000 ? `${+(value / 1000).toPrecision(2)}k` : `${+value.toPrecision(2)}`);

const GRAPHS = {
  "graph-connections": {
    lines: { first: (point) => (point.connections * 1000) / point.over_ms, second: (point) => (point.failed * 1000) / point.over_ms },
    show: amount,
  },
  "graph-times": { lines: { first: (point) => point.first_byte_ms, second: (point) => point.first_byte_99_ms }, show: span, by: "time" },
  "graph-bytes": { lines: { first: (point) => point.out_per_s, second: (point) => point.in_per_s }, show: size },
};

let points = [];

function drawAll() {
  for (const [id, graph] of Object.entries(GRAPHS)) draw(byId(id), points, graph);
}

function showLoad(load) {
  byId("load").hidden = load.points.length === 0;
  byId("h-load").textContent = `Last hours on ${load.node}`;
  const select = byId("load-service");
  if (select.dataset.content !== JSON.stringify(load.services)) {
    const chosen = select.value;
    select.dataset.content = JSON.stringify(load.services);
    select.replaceChildren(new Option("all", ""), ...load.services.map((name) => new Option(name, name)));
    select.value = load.services.includes(chosen) ? chosen : "";
  }
  points = load.points;
  drawAll();
  for (const [id, { lines, show }] of Object.entries(GRAPHS)) {
    const figure = byId(id).closest("figure");
    const keys = [...figure.querySelectorAll(".key")].map((key) => key.textContent);
    const now = Object.values(lines).map((of, at) => `${keys[at]} ${show(of(points.at(-1) ?? {}) ?? null)}`);
    byId(id).setAttribute("aria-label", `${figure.querySelector("figcaption").firstChild.textContent}, at last: ${now.join(", ")}. The table below has all.`);
  }
  table("load-table", ["From", ">Connections", ">Failed", ">In per second", ">Out per second", ">Half answered within", ">99 % within"],
    quarters(points).map(([at, row]) => [
      clock(at), row.connections, [row.failed, row.failed > 0 ? "warning" : ""], size(row.in / row.over_ms), size(row.out / row.over_ms), span(row.half), span(row.most),
    ]));
}

async function load() {
  const service = byId("load-service").value;
  showLoad(await ask(service ? `v1/load?service=${encodeURIComponent(service)}` : "v1/load"));
}

const COLOURS = { warning: "warning", alert: "bad" };

function showEvents(events) {
  table("events", ["Time", "Node", "Subject", "*What"], events.slice(0, EVENTS_MAX).map((event) => [
    [new Date(event.unix_ms).toLocaleTimeString([], { hour12: false }), "time"], event.node, event.subject,
    [event.why ? `${event.what} (${event.why})` : event.what, COLOURS[event.severity] ?? ""],
  ]));
}

let last = Date.now();

// The newest events of a list.
async function latest(path) {
  const { last: end } = await ask(`${path}?after=18446744073709551615`);
  return ask(`${path}?after=${Math.max(0, end - EVENTS_MAX)}`);
}

// Those of all nodes, and those of this one that the others do not know yet: without a majority these are the ones that matter.
async function events() {
  const [shared, own] = await Promise.all([latest("v1/cluster/events"), latest("v1/events")]);
  const all = new Map();
  for (const event of [...shared.events, ...own.events.map((event) => ({ node: own.node, ...event }))]) {
    all.set([event.node, event.unix_ms, event.subject, event.what].join("\n"), event);
  }
  showEvents([...all.values()].sort((one, other) => other.unix_ms - one.unix_ms));
}

// Runs again and again, each time after the last one has ended. A part that fails (a witness has no servers) hides nothing else.
function follow(work, failed, every = EVERY_MS) {
  const turn = async () => {
    try {
      await work();
    } catch (error) {
      failed?.(error);
    }
    setTimeout(turn, every);
  };
  turn();
}

function silent(error) {
  const forbidden = error.status === 403;
  const word = forbidden ? "You may not look" : "The node does not answer";
  verdict(word, "bad", forbidden ? error.message : `for ${age(Date.now() - last)}; ask the other node`, "No answer - Cygnet");
}

follow(async () => {
  show(await ask("v1/status"));
  last = Date.now();
}, silent);
follow(async () => showServers(await ask("v1/servers")));
follow(async () => showClients(await ask(`v1/connections?by=client&limit=${CLIENTS_MAX}&over_ms=1000&cluster=true`)));
follow(async () => showResponses(await ask("v1/responses")));
follow(events);
follow(load, () => (byId("load-service").value = ""), LOAD_EVERY_MS);
// What fails now is asked again soon.
byId("load-service").addEventListener("change", () => load().catch(() => {}));
new ResizeObserver(drawAll).observe(byId("load"));
