// The verdict in one sentence, with its extent.

/** @import { Feed } from "./feed.js" */
/** @import { Member, Stats, Status, Tone } from "./types.js" */

import { ApiError } from "./api.js";
import { capitalize, duration, firstNames, serverLabel, time } from "./format.js";
import { allServerStates, isOneMachine, isWorse, serverState, VERDICT_TONES } from "./states.js";

/** @typedef {{ tone: Tone, text: string, advice?: string }} Headline */

/**
 * The verdict. It is at least amber while a server is red, also if its service can spare that server.
 * @param {Feed<Status>} feed
 * @param {Stats | null} stats `null` if there are no current figures
 * @returns {Headline}
 */
export function headline(feed, stats) {
  if (feed.isStale) return describeOutage(feed);
  if (feed.value === null) return { tone: "idle", text: "Loading…" };
  const verdict = { tone: VERDICT_TONES[feed.value.verdict], text: describe(feed.value) };
  const found = stats && describeServers(stats);
  return found && isWorse(found.tone, verdict.tone) ? found : verdict;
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
      ? `${total} ${total > 1 ? "servers are" : "server is"} down`
      : `server ${serverLabel(first.server)} of ${first.service} is ${serverState(first.server).label.toLowerCase()}`;
  const all = allServices(selection?.services.all ?? services.length, services[0]?.name);
  return { tone: "warn", text: `${all} up, but ${trouble}` };
}

/** @param {Status} status */
function describe(status) {
  const total = status.worst?.selection?.services.all ?? status.services.length;
  const all = allServices(total, status.services[0]?.name);
  const down = [...new Set(status.incidents.flatMap((incident) => incident.services_down))];
  if (down.length > 0) {
    if (down.length === total) return `${all} down`;
    return `${down.length} of ${total} services ${down.length === 1 ? "is" : "are"} down: ${firstNames(down)}`;
  }
  const problem = status.incidents.find((incident) => incident.verdict !== "OK");
  const whole = isOneMachine(status) ? "machine" : "cluster";
  if (problem === undefined) return total === 0 ? `The ${whole} is healthy` : `${all} up`;
  const failsClients = problem.verdict === "DOWN" || ["server-errors", "requests-fail"].includes(problem.kind);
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
