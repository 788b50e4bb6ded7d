// The fragment of the URL holds the view and its filters, so that every view has a link.

/** @import { Route } from "./types.js" */

/** @typedef {Record<string, string | null>} Parameters `null` and "" leave a parameter out. */

/** @returns {Route} */
export function currentRoute() {
  const [, view = "", service = "", query = ""] = /^#?\/?([^/?]*)\/?([^?]*)\??(.*)$/.exec(location.hash) ?? [];
  return { view, service: service === "" ? null : decode(service), query: new URLSearchParams(query) };
}

/** @param {string} text */
function decode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/**
 * @param {string} path
 * @param {Parameters} [parameters]
 */
export function link(path, parameters = {}) {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(parameters)) {
    if (value) query.set(name, value);
  }
  return `#/${path}${String(query) === "" ? "" : `?${query}`}`;
}

/** @param {string} name */
export function serviceLink(name) {
  return link(`services/${encodeURIComponent(name)}`);
}

/**
 * The link to the same view with other parameters.
 * @param {Route} route
 * @param {Parameters} changes
 */
export function linkWith({ view, service, query }, changes) {
  const path = service === null ? view : `${view}/${encodeURIComponent(service)}`;
  return link(path, { ...Object.fromEntries(query), ...changes });
}
