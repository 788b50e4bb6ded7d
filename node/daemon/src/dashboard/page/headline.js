// The verdict in one sentence, with its extent.

/** @import { Feed } from "./feed.js" */
/** @import { Member, Status, Tone } from "./types.js" */

import { ApiError } from "./api.js";
import { capitalize, duration, firstNames, time } from "./format.js";
import { serviceStates, VERDICT_TONES } from "./states.js";

/** @typedef {{ tone: Tone, text: string, advice?: string }} Headline */

/**
 * @param {Feed<Status>} feed
 * @returns {Headline}
 */
export function headline(feed) {
  if (feed.isStale) return describeOutage(feed);
  if (feed.value === null) return { tone: "idle", text: "Loading…" };
  return { tone: VERDICT_TONES[feed.value.verdict], text: describe(feed.value) };
}

/** @param {Status} status */
function describe(status) {
  const names = status.services.map((service) => service.name);
  const stateOf = serviceStates(status);
  const down = names.filter((name) => stateOf(name) === "down");
  if (down.length > 0) {
    if (names.length === 1) return `Service ${names[0]} is down`;
    if (down.length === names.length) return `${allServices(names)} down`;
    return `${down.length} of ${names.length} services ${down.length === 1 ? "is" : "are"} down: ${firstNames(down)}`;
  }
  const problem = status.incidents.find((incident) => incident.verdict !== "OK");
  if (problem === undefined) return names.length === 0 ? "The cluster is healthy" : `${allServices(names)} up`;
  const failsClients = problem.verdict === "DOWN" || problem.kind === "server-errors";
  if (failsClients || names.length === 0) return capitalize(problem.title);
  return `${allServices(names)} up, but ${problem.title.replace(/^services? /, "")}`;
}

/** @param {string[]} names */
function allServices(names) {
  if (names.length === 1) return `Service ${names[0]} is`;
  return names.length === 2 ? "Both services are" : `All ${names.length} services are`;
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
