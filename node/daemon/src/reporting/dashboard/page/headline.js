// The verdict in one sentence, with its extent.

/** @import { Feed } from "./feed.js" */
/** @import { Member, Service, Stats, Status, Tone } from "./types.js" */

import { ApiError } from "./api.js";
import { capitalize, duration, firstNames, percent, serverLabel, time } from "./format.js";
import {
  allServerStates,
  errorShare,
  errorTone,
  isFailing,
  isHttp,
  isOneMachine,
  isWorse,
  SERVICE_STATES,
  serverState,
  serviceStates,
  VERDICT_TONES,
} from "./states.js";

/** @typedef {{ tone: Tone, text: string, advice?: string }} Headline */

/**
 * The verdict, unless the figures look worse: errors begin at once and at 1 %, long before they make a condition.
 * @param {Feed<Status>} feed
 * @param {Stats | null} stats `null` if there are no current figures
 * @returns {Headline}
 */
export function headline(feed, stats) {
  if (feed.isStale) return describeOutage(feed);
  if (feed.value === null) return { tone: "idle", text: "Loading…" };
  const verdict = { tone: VERDICT_TONES[feed.value.verdict], text: describe(feed.value) };
  const found = stats && (describeErrors(feed.value, stats) ?? describeServers(stats));
  return found && isWorse(found.tone, verdict.tone) ? found : verdict;
}

/**
 * The services with the worst errors.
 * @param {Status} status
 * @param {Stats} stats
 * @returns {Headline | null}
 */
function describeErrors(status, stats) {
  const stateOf = serviceStates(status, stats);
  /** @type {(state: keyof typeof SERVICE_STATES) => Service[]} */
  const having = (state) => stats.services.filter(({ name }) => stateOf(name) === state);
  const state = having("failing").length > 0 ? "failing" : "errors";
  const services = having(state);
  const [first] = services;
  if (first === undefined) {
    // Services that count different things can have a worse sum than any of them.
    const tone = errorTone(stats.figures);
    return tone && { tone, text: `${percent(errorShare(stats.figures))} of all traffic fails` };
  }
  const share = errorShare(first.figures);
  const total = stats.selection?.service_states[state] ?? services.length;
  const extent = total > 1 ? "" : share >= 0.9995 ? "All " : `${percent(share)} of `;
  const noun = services.every(isHttp) ? "requests" : services.some(isHttp) ? "requests and connections" : "connections";
  const text = capitalize(
    `${extent}${noun} of ${firstNames(
      services.map(({ name }) => name),
      total,
    )} fail`,
  );
  const servers = services.flatMap((service) => service.servers.filter(isFailing).map(serverLabel));
  const hasCard = status.incidents.some((incident) => incident.verdict !== "OK");
  const advice = servers.length > 0 && !hasCard ? { advice: `See the logs of ${firstNames(servers)}.` } : {};
  return { tone: SERVICE_STATES[state].tone, text, ...advice };
}

/**
 * The red servers of services that are up.
 * @param {Stats} stats
 * @returns {Headline | null}
 */
function describeServers(stats) {
  const { services, selection } = stats;
  const failed = services.flatMap(({ name, servers }) =>
    servers.filter((server) => serverState(server).tone === "bad").map((server) => ({ service: name, server })),
  );
  const [first] = failed;
  const total = allServerStates(stats).filter(({ tone }) => tone === "bad").length;
  if (total === 0) return null;
  const trouble =
    total > 1 || first === undefined
      ? `${total} ${total > 1 ? "servers are" : "server is"} down or failing`
      : `server ${serverLabel(first.server)} of ${first.service} is ${serverState(first.server).label.toLowerCase()}`;
  const all = allServices(selection?.services.all ?? services.length, services[0]?.name);
  return { tone: "warn", text: `${all} up, but ${trouble}` };
}

/** @param {Status} status */
function describe(status) {
  const total = status.worst?.selection?.services.all ?? status.services.length;
  const all = allServices(total, status.services[0]?.name);
  const stateOf = serviceStates(status, null);
  const down = status.worst
    ? [...new Set(status.incidents.flatMap((incident) => incident.services_down))]
    : status.services.map(({ name }) => name).filter((name) => stateOf(name) === "down");
  if (down.length > 0) {
    if (down.length === total) return `${all} down`;
    return `${down.length} of ${total} services ${down.length === 1 ? "is" : "are"} down: ${firstNames(down)}`;
  }
  const problem = status.incidents.find((incident) => incident.verdict !== "OK");
  const whole = isOneMachine(status) ? "machine" : "cluster";
  if (problem === undefined) return total === 0 ? `The ${whole} is healthy` : `${all} up`;
  const failsClients = problem.verdict === "DOWN" || problem.kind === "server-errors";
  if (failsClients || total === 0) return capitalize(problem.title);
  return `${all} up, but ${problem.title.replace(/^services? /, "")}`;
}

/**
 * @param {number} total
 * @param {string | undefined} first the name of the first one
 */
function allServices(total, first) {
  if (total === 1) return `Service ${first} is`;
  return total === 2 ? "Both services are" : `All ${total} services are`;
}

/**
 * @param {Feed<Status>} feed
 * @returns {Headline}
 */
function describeOutage({ value, error, updatedAt }) {
  const age =
    value === null ? "" : `The data below is from ${time(updatedAt)}, ${duration(Date.now() - updatedAt)} ago. `;
  if (error instanceof ApiError && error.status < 500) {
    const remedy = error.status === 401 ? "Reload the page to log in." : `${capitalize(error.message)}.`;
    return { tone: "bad", text: "The node refuses access", advice: age + remedy };
  }
  const others = value?.members.filter((member) => !member.here && !member.witness).map(describeMember) ?? [];
  const remedy =
    others.length > 0
      ? `Clients may still be served: open the page of ${others.join(" or ")}, or run \`cygnet status\` there.`
      : "Check the connection, and `systemctl status cygnet` on the node.";
  return { tone: "bad", text: `No response from ${value?.node ?? "the node"}`, advice: age + remedy };
}

/**
 * The name and IP address of a node. The virtual address may be the one that is gone.
 * @param {Member} member
 */
function describeMember({ name, address }) {
  return `${name} (${address.replace(/:\d+$/, "")})`;
}
