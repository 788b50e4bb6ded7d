// The parts around every view: header, footer, and the browser's tab.

/** @import { Headline } from "../headline.js" */
/** @import { Route, Status } from "../types.js" */

import { h } from "../dom.js";
import { duration } from "../format.js";
import { link } from "../route.js";
import { SWAN } from "./icons.js";

const TABS = {
  "": "Overview",
  services: "Services",
  traffic: "Traffic",
  certificates: "Certificates",
  events: "Events",
};
/** The cluster name of a standalone node. */
const DEFAULT_CLUSTER = "cygnet";
const TAB_COLORS = { good: "#1a9a5b", idle: "#64748b", warn: "#d98a00", bad: "#dc2f36" };

/**
 * @param {Route} route
 * @param {Status | null} status
 * @param {boolean} isOffline
 */
export function header(route, status, isOffline) {
  const tabs = Object.entries(TABS).map(([view, name]) =>
    h("a", { href: link(view), "aria-current": view === route.view && "page" }, name),
  );
  const logo = h("svg", { viewBox: "0 0 32 32", "aria-hidden": "true" }, h("path", { d: SWAN }));
  return h(
    "header",
    { class: "top" },
    h(
      "button",
      { class: "skip", type: "button", onclick: () => document.getElementById("main")?.focus() },
      "Skip to content",
    ),
    h("a", { class: "brand", href: link("") }, logo, h("b", {}, "Cygnet"), h("span", {}, clusterName(status))),
    h("nav", { "aria-label": "Views" }, tabs),
    status && h("p", { class: `live ${isOffline ? "bad" : "good"}` }, isOffline ? "Offline" : describeSource(status)),
  );
}

/**
 * The default name would only repeat that of the program.
 * @param {Status | null} status
 */
function clusterName(status) {
  return status === null || status.cluster === DEFAULT_CLUSTER ? null : status.cluster;
}

/** @param {Status} status */
function describeSource({ node, worst }) {
  const age = worst?.selection?.age_ms ?? 0;
  return age < 1000 ? `Live from ${node}` : `From ${node}, ${duration(age)} ago`;
}

/** @param {Status | null} status */
export function footer(status) {
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  const node = status && `Cygnet ${status.program} on ${status.node}, running for ${duration(status.uptime_ms)}. `;
  return h("footer", {}, node, `Times are in ${zone}.`);
}

/**
 * Shows the verdict in the title and the icon of the tab.
 * @param {Headline} headline
 * @param {Status | null} status
 */
export function showInTab({ text, tone }, status) {
  const title = `${text} · ${clusterName(status) ?? "Cygnet"}`;
  if (document.title !== title) document.title = title;
  const image =
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 32 32">` +
    `<rect width="32" height="32" rx="8" fill="${TAB_COLORS[tone]}"/><path d="${SWAN}" fill="#fff"/></svg>`;
  const [element, href] = [document.getElementById("icon"), `data:image/svg+xml,${encodeURIComponent(image)}`];
  if (element?.getAttribute("href") !== href) element?.setAttribute("href", href);
}
