// The last failures of a service's clients, and all that is known about the client that is searched for.

/** @import { Child, ClientReport, Failure, Restraint, Route, Snapshot } from "../types.js" */

import { h } from "../dom.js";
import { amount, capitalize, duration, NONE } from "../format.js";
import { linkWith } from "../route.js";
import { icon } from "./icons.js";
import { row, table, twoLines } from "./table.js";
import { empty, panel, withCode } from "./widgets.js";

/** Without a search, only the newest are shown. */
const ROWS_MAX = 10;
const LABEL = "Client address or network";

const COLUMNS = [
  { name: "Client", style: "wide" },
  { name: "Request", style: "wide" },
  { name: "Got", style: "wide" },
  { name: "Why", style: "wide reason" },
  { name: "Ago", style: "number" },
];

/**
 * A port without a password does not reveal clients.
 * @param {Snapshot} data
 */
export function failurePanel({ route, stats, failures, failuresError }) {
  if (stats.public) return null;
  const content = failuresError ? empty(failuresError) : failures ? report(failures, route) : empty("Loading…");
  return panel("Last failures", search(route), content);
}

/** @param {Route} route */
function search(route) {
  const input = h("input", {
    id: "client",
    type: "search",
    placeholder: LABEL,
    "aria-label": LABEL,
    autocomplete: "off",
    spellcheck: "false",
    value: route.query.get("client") ?? "",
    // A part of an address is none, so the search waits for Enter.
    onchange: (/** @type {{ target: HTMLInputElement }} */ { target }) => {
      location.hash = linkWith(route, { client: target.value.trim() });
    },
  });
  return h("div", { class: "filter" }, h("div", { class: "search" }, icon("search"), input));
}

/**
 * @param {ClientReport} found
 * @param {Route} route
 * @returns {Child}
 */
function report(found, route) {
  const shown = found.network === null ? found.failures.slice(0, ROWS_MAX) : found.failures;
  const rows = shown.map((failure, index) => failureRow(failure, index, route));
  const remarks = [
    ...(found.more || shown.length < found.failures.length ? ["there are more; search for an address"] : []),
    ...found.silent.map(({ node, gap, why }) => {
      const place = typeof gap === "string" ? node : `an old process of ${node}`;
      return `the failures through ${place} are missing: ${why}`;
    }),
    ...found.notes,
  ];
  return [
    found.network !== null && h("ul", { class: "findings" }, stateOf(found).map(line)),
    rows.length > 0 ? table("failures", COLUMNS, h("tbody", {}, rows)) : empty("No failure is remembered."),
    remarks.length > 0 && h("ul", { class: "findings remarks" }, remarks.map(capitalize).map(line)),
  ];
}

/** @param {string} text */
function line(text) {
  return h("li", {}, text);
}

/** @param {ClientReport} found */
function stateOf({ bans, restraints, sticky }) {
  const obstacles = [
    ...bans.map(({ network, exempt, left_ms, author, comment }) => {
      const whom = exempt ? `${network} (except ${exempt})` : network;
      return `Banned: ${whom}, for another ${duration(left_ms)}, by ${author}${comment && `: ${comment}`}`;
    }),
    ...restraints.map(describeRestraint),
  ];
  return [
    ...(obstacles.length > 0 ? obstacles : ["Not banned, denied by the access list, or at a rate limit now"]),
    ...sticky.map(({ client, server }) => `Sticky: ${client} gets server ${server}`),
  ];
}

/** @param {Restraint} restraint */
function describeRestraint({ client, key, rule, policy, rate }) {
  if (rate === null) return `Listed: ${client} is denied by the access list`;
  const owner = policy !== null ? ` of policy ${policy}` : rule !== null ? ` of rule ${rule}` : "";
  return `Limited: ${client} has reached ${key} ${rate}${owner}`;
}

/**
 * @param {Failure} failure
 * @param {number} index
 * @param {Route} route
 */
function failureRow(failure, index, route) {
  const { client, node, protocol, method, host, path, listen, status, cause, reason, count, age_ms } = failure;
  const link = client === null ? "Unix socket" : h("a", { href: linkWith(route, { client }) }, client);
  return row(COLUMNS, { key: String(index) }, [
    twoLines(link, `through ${node}`),
    twoLines(method ? `${method} ${path}` : protocol, [host, listen && `at ${listen}`].filter(Boolean).join(" ")),
    twoLines(status ?? cause, sourceOf(failure) || NONE),
    withCode(reason),
    twoLines(duration(age_ms), count > 1 && `${amount(count)} times`),
  ]);
}

/**
 * The policy that has refused the client, or else its rule and its server.
 * @param {Failure} failure
 */
function sourceOf({ service, rule, policy, upstream_service, server }) {
  const site = upstream_service && ` of ${service}`;
  if (policy !== null) return `policy ${policy}${site}`;
  return [rule !== null && `rule ${rule}${site}`, server && `server ${server}`].filter(Boolean).join(", ");
}
