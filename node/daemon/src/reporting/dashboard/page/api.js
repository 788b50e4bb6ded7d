// Requests to the node's API.

/** @import { LogEvent } from "./types.js" */

const TIMEOUT_MS = 15_000;
/** The number of events that are fetched from each list. */
const EVENTS_MAX = 200;
/** No event has a greater number, so a request for later ones returns only the newest number. */
const LAST_NUMBER = "18446744073709551615";

/** A response with an error status. */
export class ApiError extends Error {
  /**
   * @param {number} status
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/**
 * @param {string} path relative to the page, which may be below a path of a proxy
 * @param {number} [timeoutMs]
 * @returns {Promise<any>}
 */
export async function get(path, timeoutMs = TIMEOUT_MS) {
  // The page's own URL may contain a user and password, which `fetch` refuses.
  const url = new URL(path, location.origin + location.pathname);
  const response = await fetch(url, { cache: "no-store", signal: AbortSignal.timeout(timeoutMs) });
  if (response.ok) return response.json();
  const isText = response.headers.get("Content-Type") === "text/plain";
  const body = isText ? { error: (await response.text()).trim() } : await response.json().catch(() => ({}));
  throw new ApiError(response.status, body.error ?? `HTTP ${response.status}`);
}

/**
 * The latest events, newest first. Without a quorum the shared history stands still, so this node's own are added.
 * @param {string} selection `all`, or `distinct` to leave out repeats
 * @returns {Promise<LogEvent[]>}
 */
export async function getEvents(selection) {
  const lists = await Promise.all(["v1/cluster/events", "v1/events"].map((path) => getLatest(path, selection)));
  const entries = lists.flat().map((event) => /** @type {const} */ ([identify(event), event]));
  return [...new Map(entries).values()].reverse().sort((a, b) => b.unix_ms - a.unix_ms);
}

/** @param {LogEvent} event */
export function identify(event) {
  return [event.node, event.unix_ms, event.subject, event.what].join("\n");
}

/**
 * @param {string} path
 * @param {string} selection
 * @returns {Promise<LogEvent[]>}
 */
async function getLatest(path, selection) {
  const query =
    selection === "distinct"
      ? `distinct=true&limit=${EVENTS_MAX}`
      : `after=${Math.max(0, (await get(`${path}?after=${LAST_NUMBER}`)).last - EVENTS_MAX)}`;
  const { node, events } = await get(`${path}?${query}`);
  return events.map((/** @type {object} */ event) => ({ node, ...event }));
}
