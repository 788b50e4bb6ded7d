// The states of services and servers, with their words and colours. Red and amber are reserved for trouble.

/** @import { Incident, Rates, Server, Service, Snapshot, State, Stats, Status, Tone, Verdict } from "./types.js" */

/** @type {Record<Verdict, Tone>} */
export const VERDICT_TONES = { OK: "good", DEGRADED: "warn", DOWN: "bad" };

/** @typedef {Service["state"]} ServiceState */

/** @type {Record<ServiceState, State>} */
export const SERVICE_STATES = {
  down: { label: "Down", tone: "bad" },
  degraded: { label: "Degraded", tone: "warn" },
  up: { label: "Up", tone: "good" },
};

/** @type {Record<string, State>} */
const SERVER_STATES = {
  up: { label: "Up", tone: "good" },
  unchecked: { label: "Unchecked", tone: "good" },
  full: { label: "Full", tone: "warn" },
  starting: { label: "Starting", tone: "warn" },
  "other-role": { label: "Other role", tone: "idle" },
  "second-primary": { label: "Second primary", tone: "bad" },
  down: { label: "Down", tone: "bad" },
  drained: { label: "Drained", tone: "idle" },
  "partly-down": { label: "Partly down", tone: "warn" },
  backup: { label: "Backup", tone: "idle" },
  blacklisted: { label: "Blacklisted", tone: "warn" },
};

/** @type {Record<Tone, number>} */
const RANKS = { bad: 0, warn: 1, good: 2, idle: 2 };

/** The shares of errors from which their figure has a colour. They decide no state. */
export const ERRORS_WARN = 0.01;
const ERRORS_BAD = 0.05;
/** The longest time that a rate covers. */
const RATES_COVER_MS = 20_000;

/** @param {Tone} tone */
export function isTrouble(tone) {
  return tone === "bad" || tone === "warn";
}

/**
 * @param {Tone} tone
 * @param {Tone} other
 */
export function isWorse(tone, other) {
  return RANKS[tone] < RANKS[other];
}

/**
 * @param {string} word
 * @returns {State}
 */
function namedServerState(word) {
  return SERVER_STATES[word.replace(" ", "-")] ?? { label: word, tone: "idle" };
}

/**
 * `server_state` in stats/catalog.rs counts the servers of a selection by the same rules.
 * @param {Server} server
 * @returns {State}
 */
export function serverState(server) {
  const state = namedServerState(server.state);
  if (state.tone !== "good") return state;
  if (server.down_from.length > 0) return namedServerState("partly-down");
  if (server.backup) return namedServerState("backup");
  return server.usable ? state : namedServerState("blacklisted");
}

/**
 * The state of each server, including those that a selection leaves out.
 * @param {Stats} stats
 * @returns {State[]}
 */
export function allServerStates({ selection, services }) {
  if (selection === undefined) return services.flatMap((service) => service.servers.map(serverState));
  return expand(selection.server_states, namedServerState);
}

/**
 * The state of each service, including those that a selection leaves out.
 * @param {Status} status
 * @param {Stats} stats
 * @returns {State[]}
 */
export function allServiceStates(status, stats) {
  if (stats.selection)
    return expand(stats.selection.service_states, (word) => SERVICE_STATES[/** @type {ServiceState} */ (word)]);
  const stateOf = serviceStates(status);
  return status.services.map(({ name }) => SERVICE_STATES[stateOf(name)]);
}

/**
 * @param {Record<string, number>} counts
 * @param {(word: string) => State} stateOf
 * @returns {State[]}
 */
function expand(counts, stateOf) {
  return Object.entries(counts).flatMap(([word, count]) => Array(count).fill(stateOf(word)));
}

/**
 * The state of each service: the worst of its incidents and of those of the services behind its rules, as
 * `ServiceVerdicts::of`. The headline, the meters and the tables all use it.
 * @param {Status} status
 * @returns {(name: string) => ServiceState}
 */
export function serviceStates({ incidents, services }) {
  const down = new Set(incidents.flatMap((incident) => incident.services_down));
  const degraded = new Set(incidents.flatMap((incident) => incident.services_degraded));
  const targets = new Map(services.map(({ name, leads_to = [] }) => [name, leads_to]));
  return (name) => {
    const names = [name, ...(targets.get(name) ?? [])];
    if (names.some((it) => down.has(it))) return "down";
    return names.some((it) => degraded.has(it)) ? "degraded" : "up";
  };
}

/**
 * @param {Incident} incident
 * @param {string} service
 */
export function affects(incident, service) {
  const names = [...incident.services_down, ...incident.services_degraded];
  return names.includes(service) || incident.subjects.includes(`service ${service}`);
}

/** @param {Server} server */
export function serverHasTrouble(server) {
  return isTrouble(serverState(server).tone);
}

/**
 * Trouble first, and otherwise the order of the configuration, so that rows do not move without a reason.
 * @param {Server[]} servers
 */
export function sortServers(servers) {
  return [...servers].sort((a, b) => RANKS[serverState(a).tone] - RANKS[serverState(b).tone]);
}

/**
 * Trouble first, and otherwise the given order. A service that is up can have a failed server (`min_usable`).
 * @param {Snapshot} data
 * @param {Service[]} services
 */
export function rankServices({ status }, services) {
  const evidence = new Map(status.services.map((it) => [it.name, it.evidence]));
  const stateOf = serviceStates(status);
  const ranked = services.map((service) => {
    const state = stateOf(service.name);
    const hasTrouble = state !== "up" || service.servers.some(serverHasTrouble);
    return { service, state, hasTrouble, evidence: evidence.get(service.name) };
  });
  /** @param {(typeof ranked)[number]} entry */
  const rank = ({ state, hasTrouble }) => RANKS[SERVICE_STATES[state].tone] + Number(!hasTrouble);
  return ranked.sort((a, b) => rank(a) - rank(b));
}

/** @typedef {ReturnType<typeof rankServices>[number]} RankedService */

/**
 * Failed connects count as errors but not in the rate, so there can be more errors than requests.
 * @param {Rates} rates
 */
export function errorShare({ rate, error_rate }) {
  return error_rate === 0 ? 0 : error_rate / Math.max(rate, error_rate);
}

/**
 * @param {Rates} rates
 * @returns {Tone | null}
 */
export function errorTone(rates) {
  const share = errorShare(rates);
  return share >= ERRORS_BAD ? "bad" : share >= ERRORS_WARN ? "warn" : null;
}

/**
 * Whether the requests of a service succeed although it is down.
 * @param {Service} service
 */
export function isStillServed(service) {
  const { state, state_ms, figures } = service;
  const isMeasured = isHttp(service) && state === "down" && state_ms > RATES_COVER_MS;
  return isMeasured && figures.out_rate > 0 && figures.rate > 0 && errorTone(figures) === null;
}

/**
 * What the node can count. It does not see the packets of kernel services, and cannot know if a datagram needs a response.
 * @param {Service} service
 */
export function measured({ kind }) {
  const seesResponses = kind !== "kernel" && kind !== "dsr";
  return { bytesIn: kind !== "kernel", bytesOut: seesResponses, allErrors: seesResponses && kind !== "udp" };
}

/** @param {Service} service */
export function isHttp(service) {
  return service.kind === "site" || service.kind === "http";
}

/**
 * Latency is the time to a server's first byte, so static sites have none. A selection may omit the other services.
 * @param {Service[]} services
 * @param {Rates[]} rates
 */
export function hasLatency(services, rates) {
  return services.some(({ servers }) => servers.length > 0) || rates.some(({ latency_ms }) => latency_ms !== null);
}

/**
 * As `Facts::is_one_machine`.
 * @param {Status} status
 */
export function isOneMachine({ members, vips }) {
  return members.length === 1 && vips.length === 0;
}
