// Of a large configuration the node sends only a selection, with the status. A small one comes whole.

/** @import { Route, Stats, Status } from "./types.js" */

import { ApiError, get } from "./api.js";

/** The number of services and certificates for the headline and the overview, and the least for a list. */
const WORST_MAX = 20;
const LIST_MIN = 100;
/** The status of a small configuration must not wait long for the figures. */
const FIRST_TIMEOUT_MS = 3000;

/** @type {boolean | null} `null` until the first figures have arrived */
let isLarge = null;

/**
 * The path of the figures that a view needs.
 * @param {Route} route
 */
export function statsPath({ view, service, query }) {
  const parameters = new URLSearchParams({ limit: String(WORST_MAX) });
  if (service !== null) {
    parameters.set("focus", service);
  } else if (view === "services" || view === "certificates") {
    const limit = Number(query.get("limit"));
    parameters.set("limit", String(Number.isSafeInteger(limit) ? Math.max(LIST_MIN, limit) : LIST_MIN));
    parameters.set("search", query.get("q") ?? "");
    parameters.set("trouble", String(query.has("trouble")));
  }
  return `v1/stats?${parameters}`;
}

/**
 * @param {string} path
 * @param {number} [timeoutMs]
 * @returns {Promise<Stats>}
 */
export async function getStats(path, timeoutMs) {
  /** @type {Stats} */
  const stats = await get(path, timeoutMs);
  isLarge = stats.selection !== undefined;
  return stats;
}

/** @returns {Promise<Status>} */
export async function getStatus() {
  if (isLarge === false) return get("v1/status");
  try {
    const worst = await getStats(`v1/stats?limit=${WORST_MAX}`, isLarge ? undefined : FIRST_TIMEOUT_MS);
    if (worst.status) return { ...worst.status, worst };
  } catch (error) {
    // A node that is starting, or runs an older version, may still send its status.
    if (error instanceof ApiError ? error.status === 401 : isLarge) throw error;
  }
  return get("v1/status");
}
