// Events, newest first.

/** @import { LogEvent, Snapshot } from "../types.js" */

import { identify } from "../api.js";
import { h } from "../dom.js";
import { date, time } from "../format.js";
import { icon } from "./icons.js";
import { empty, withCode } from "./widgets.js";

const TONES = /** @type {const} */ ({ info: "idle", warning: "warn", alert: "bad" });
/** The kinds of events that are worth a look although their severity is `info`. */
const NOTABLE_KINDS = /^(active|command|serving|server-up|program-up|.+-cleared)$/;
/** The subjects that name nothing in particular. */
const GENERAL_SUBJECTS = ["node", "vip", "cluster", "config", "command", "names", "guard", "log"];

/**
 * Whether an event is neither trouble, nor its end, nor a change of holder or configuration, nor a command.
 * @param {LogEvent} event
 */
export function isRoutine({ severity, subject, kind = "" }) {
  return severity === "info" && subject !== "config" && !NOTABLE_KINDS.test(kind);
}

/**
 * One entry for an event that several nodes have reported in a row, with all their names.
 * @param {LogEvent[]} events
 */
export function joinNodes(events) {
  /** @type {LogEvent[]} */
  const joined = [];
  for (const event of events) {
    const last = joined.at(-1);
    if (last?.subject !== event.subject || last.what !== event.what) joined.push({ ...event });
    else last.node = [...new Set([...last.node.split(", "), event.node])].sort().join(", ");
  }
  return joined;
}

/**
 * The events with the names of nodes in their texts. A node calls itself "this node", and its elections know the
 * others by address.
 * @param {Snapshot} data
 */
export function namedEvents({ events, status, stats }) {
  const names = new Map(
    status.members.flatMap(({ name, address, report }) =>
      [address.replace(/^\[|\]?:\d+$/g, ""), ...(report?.addresses ?? [])].map((own) => [own, name]),
    ),
  );
  for (const address of stats.addresses.flatMap(({ addresses }) => addresses)) names.delete(address);
  /** @param {string} text */
  const nameAddresses = (text) => text.replace(/[\da-f:.]*[\da-f]/g, (word) => names.get(word) ?? word);
  return events?.map((event) => {
    if (event.kind === "command") return event;
    const what = event.what.replace(/\bthis node\b/g, () => event.node);
    if (!event.subject.startsWith("vip ")) return { ...event, what };
    return { ...event, what: nameAddresses(what), why: nameAddresses(event.why) };
  });
}

/** @param {LogEvent[] | undefined} events */
export function eventList(events) {
  if (!events?.length) return empty(events ? "No events." : "Loading…");
  const today = date(Date.now());
  const items = events.map((event) => {
    const { unix_ms, severity, node, subject, what, why } = event;
    const about = !GENERAL_SUBJECTS.includes(subject) && [h("b", {}, subject), ": "];
    return h(
      "li",
      { key: identify(event) },
      h("span", { class: TONES[severity], role: "img", "aria-label": severity }, icon(TONES[severity])),
      h("time", {}, date(unix_ms) !== today && `${date(unix_ms)} `, time(unix_ms)),
      h("span", { class: "origin" }, node),
      h("p", {}, about, withCode(what), why && h("small", {}, withCode(why))),
    );
  });
  return h("ol", { class: "events" }, items);
}
