// Events, newest first.

/** @import { LogEvent } from "../types.js" */

import { identify } from "../api.js";
import { h } from "../dom.js";
import { date, time } from "../format.js";
import { icon } from "./icons.js";
import { empty, withCode } from "./widgets.js";

const TONES = /** @type {const} */ ({ info: "idle", warning: "warn", alert: "bad" });

/** @param {LogEvent[] | null} events */
export function eventList(events) {
  if (!events?.length) return empty(events ? "No events." : "Loading…");
  const today = date(Date.now());
  const items = events.map((event) => {
    const { unix_ms, severity, node, subject, what, why } = event;
    return h(
      "li",
      { key: identify(event) },
      h("span", { class: TONES[severity], role: "img", "aria-label": severity }, icon(TONES[severity])),
      h("time", {}, date(unix_ms) !== today && `${date(unix_ms)} `, time(unix_ms)),
      h("span", { class: "origin" }, node),
      h("p", {}, h("b", {}, subject), " ", withCode(what), why && h("small", {}, withCode(why))),
    );
  });
  return h("ol", { class: "events" }, items);
}
