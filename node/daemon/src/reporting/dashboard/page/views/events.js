// The latest events of all nodes, with search.

/** @import { Snapshot } from "../types.js" */

import { h } from "../dom.js";
import { eventList, namedEvents } from "../parts/event-list.js";
import { filterBar, readFilter, showMore } from "../parts/filter.js";

const PAGE_SIZE = 100;

/** @param {Snapshot} data */
export function eventsView(data) {
  const [route, events] = [data.route, namedEvents(data)];
  const { onlyTrouble, matches, limit } = readFilter(route, PAGE_SIZE);
  const all = events ?? [];
  const troubled = all.filter((event) => event.severity !== "info");
  const found = (onlyTrouble ? troubled : all).filter(({ node, subject, what, why }) =>
    matches(node, subject, what, why),
  );
  const counts = { all: all.length, trouble: troubled.length };
  return [
    h("header", { class: "title" }, h("h1", {}, "Events"), filterBar(route, "Search events", counts)),
    h("div", { class: "panel" }, eventList(events && found.slice(0, limit)), showMore(route, limit, found.length)),
    h("p", { class: "rest" }, h("code", {}, "cygnet events --cluster"), " has older ones."),
  ];
}
