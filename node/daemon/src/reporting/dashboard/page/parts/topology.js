// The picture of the cluster: clients, the nodes, and each virtual address on the nodes that serve it.

/** @import { Address, Member, Snapshot, State } from "../types.js" */

import { h } from "../dom.js";
import { amount, duration, perSecond } from "../format.js";
import { isOneMachine } from "../states.js";
import { icon } from "./icons.js";
import { describeOpen } from "./tiles.js";
import { badge, panel } from "./widgets.js";

/** The number of addresses on a node before the others are folded away. */
const ADDRESSES_MAX = 3;
/** The least width of a node with its gap, in pixels. Nodes that do not fit side by side are stacked. */
const NODE_WIDTH = 145;

/** @param {Snapshot} data */
export function topology(data) {
  const { members, quorum, config } = data.status;
  const balancers = members.filter((member) => !member.witness);
  const witnesses = members.filter((member) => member.witness);
  const width = document.querySelector(".nodes")?.clientWidth ?? innerWidth;
  const isStacked = balancers.length > 2 && balancers.length * NODE_WIDTH > width;
  const facts = h(
    "p",
    { class: "facts" },
    !isOneMachine(data.status) && h("span", { class: quorum.reached ? null : "warn" }, describeQuorum(quorum)),
    h("span", {}, `Config v${config.running}`),
  );
  return panel(
    isOneMachine(data.status) ? "Machine" : "Cluster",
    facts,
    h(
      "div",
      { class: `topology ${isStacked ? "stacked" : ""}` },
      h("p", { class: "clients" }, icon("clients"), "Clients"),
      !isStacked &&
        wires(balancers.map((member) => heldBy(member, data).length > 0 || nodeState(member, data).tone === "good")),
      h(
        "ul",
        { class: "nodes" },
        balancers.map((member) => node(member, data)),
      ),
      witnesses.map((member) =>
        h("p", { class: "aside" }, icon("node"), h("b", {}, member.name), badge(nodeState(member, data))),
      ),
      strays(data),
    ),
  );
}

/**
 * @param {Member} member
 * @param {Snapshot} data
 */
function heldBy(member, { stats }) {
  return stats.addresses.filter(
    ({ holders, shares }) => holders.includes(member.name) || shares?.[member.name] !== undefined,
  );
}

/** @param {Snapshot["status"]["quorum"]} quorum */
function describeQuorum({ reached, connected, voters, needed }) {
  if (reached) return `Quorum ${connected} of ${voters}`;
  return voters > 0 && connected >= needed ? "No leader" : `No quorum: ${connected} of ${voters}`;
}

/**
 * The lines from the clients to the nodes.
 * @param {boolean[]} areActive
 */
function wires(areActive) {
  const paths = areActive.map((isActive, index) => {
    const x = (100 * (index + 0.5)) / areActive.length;
    return h("path", { class: isActive ? "active" : null, d: `M50 0C50 70 ${x} 30 ${x} 100` });
  });
  return h(
    "svg",
    { class: "wires", viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" },
    paths,
  );
}

/**
 * @param {Member} member
 * @param {Snapshot} data
 * @returns {State}
 */
export function nodeState(member, data) {
  if (data.isOffline) return { label: "Unknown", tone: "idle" };
  if (member.presence === "upgrading") return { label: "Upgrading", tone: "idle" };
  if (!member.connected) return { label: "Unreachable", tone: "bad" };
  if (member.witness && member.unfit) return { label: "Not voting", tone: "warn" };
  if (member.witness) return { label: "Witness", tone: "idle" };
  if (heldBy(member, data).length > 0) return { label: "Active", tone: "good" };
  if (member.report === null) return { label: "Connecting", tone: "idle" };
  if (!member.report.ready) return { label: member.report.drained ? "Drained" : "Not ready", tone: "warn" };
  if (member.unfit) return { label: "Last resort", tone: "warn" };
  return data.stats.addresses.length > 0 ? { label: "Standby", tone: "idle" } : { label: "Running", tone: "good" };
}

/**
 * The text for a node without addresses.
 * @param {Member} member
 */
function describeVacancy({ connected, heard_age_ms, report }) {
  if (!connected) return heard_age_ms === null ? "Never heard" : `Silent for ${duration(heard_age_ms)}`;
  if (report?.ready === false) return report.ready_reason;
  if (!report?.probes) return "No address";
  const { verified_ms, unverified } = report.probes;
  return verified_ms === null ? `Not verified: ${unverified}` : `Verified ${duration(verified_ms)} ago`;
}

/**
 * @param {Member} member
 * @param {Snapshot} data
 */
function node(member, data) {
  const state = nodeState(member, data);
  const held = heldBy(member, data);
  const stats = data.stats.nodes.find(({ name }) => name === member.name);
  const hasVacancy = data.stats.addresses.length > 0 || !member.connected || member.report?.ready === false;
  const figures = stats?.figures;
  return h(
    "li",
    { class: `node ${state.tone}`, key: member.name },
    h("div", { class: "name" }, icon("node"), h("h3", {}, member.name), badge(state)),
    held.length > 0
      ? addressList(held, member.name)
      : hasVacancy && h("p", { class: "vacancy" }, describeVacancy(member)),
    h(
      "p",
      { class: "load" },
      figures && !stats.stale
        ? [
            h("span", {}, h("b", {}, perSecond(figures.rate))),
            h("span", {}, h("b", {}, amount(figures.connections)), ` ${describeOpen(data.stats.services)}`),
          ]
        : "No current figures",
    ),
  );
}

/**
 * @param {Address[]} addresses
 * @param {string} [node] The node whose shares are shown.
 */
function addressList(addresses, node = "") {
  const chips = [...addresses]
    .sort((a, b) => b.holders.length - a.holders.length)
    .map((address) => chip(address, address.holders.length !== 1, node));
  const folded = chips.splice(ADDRESSES_MAX);
  const more = folded.length > 0 && h("details", {}, h("summary", {}, `${folded.length} more`), folded);
  return h("div", { class: "addresses" }, chips, more);
}

/**
 * @param {Address} address
 * @param {boolean} hasTrouble
 * @param {string} node
 */
function chip({ name, addresses, holders, shares }, hasTrouble, node) {
  const list = addresses.map((address) => h("span", {}, address));
  const share = shares?.[node];
  if (share !== undefined) list.push(h("span", {}, `${share} %${holders.includes(node) ? ", holder" : ""}`));
  return h("p", { class: `address ${hasTrouble ? "bad" : ""}` }, h("b", {}, name), list);
}

/**
 * The addresses that no node holds, or that a router outside of the cluster holds.
 * @param {Snapshot} data
 */
function strays({ status, stats }) {
  /** @type {Map<string, Address[]>} */
  const places = new Map();
  for (const address of stats.addresses) {
    const foreign = address.holders.filter((holder) => !status.members.some(({ name }) => name === holder));
    const labels = address.holders.length === 0 ? ["No holder"] : foreign.map((router) => `Router ${router}`);
    for (const label of labels) places.set(label, [...(places.get(label) ?? []), address]);
  }
  return [...places].map(([label, addresses]) =>
    h("div", { class: "aside" }, h("b", {}, label), addressList(addresses)),
  );
}
