// Search, the filter for trouble, and the length of a list. All three are parameters of the route.

/** @import { Route } from "../types.js" */

import { h } from "../dom.js";
import { integer } from "../format.js";
import { linkWith } from "../route.js";
import { icon } from "./icons.js";
import { choice } from "./widgets.js";

/**
 * @param {Route} route
 * @param {number} pageSize
 */
export function readFilter({ query }, pageSize) {
  const words = (query.get("q") ?? "").toLowerCase().split(/\s+/).filter(Boolean);
  return {
    onlyTrouble: query.has("trouble"),
    limit: Math.max(pageSize, Number(query.get("limit")) || 0),
    /** @param {(string | null)[]} texts must contain each word of the search */
    matches(...texts) {
      const text = texts.join("\n").toLowerCase();
      return words.every((word) => text.includes(word));
    },
  };
}

/** @typedef {ReturnType<typeof readFilter>} Filter */

/**
 * @param {Route} route
 * @param {string} label
 * @param {{ all: number, trouble: number }} counts
 */
export function filterBar(route, label, counts) {
  const onlyTrouble = route.query.has("trouble");
  const input = h("input", {
    id: "search",
    type: "search",
    placeholder: label,
    "aria-label": label,
    autocomplete: "off",
    spellcheck: "false",
    value: route.query.get("q") ?? "",
    // Replacing keeps each letter out of the browser's history.
    oninput: (/** @type {{ target: HTMLInputElement }} */ { target }) => {
      history.replaceState(null, "", linkWith(route, { q: target.value, limit: null }));
      dispatchEvent(new HashChangeEvent("hashchange"));
    },
  });
  return h(
    "div",
    { class: "filter" },
    h("div", { class: "search" }, icon("search"), input, h("kbd", { "aria-hidden": "true" }, "/")),
    choice("Filter", [
      { text: `All ${integer(counts.all)}`, href: linkWith(route, { trouble: null }), isCurrent: !onlyTrouble },
      { text: `Trouble ${integer(counts.trouble)}`, href: linkWith(route, { trouble: "1" }), isCurrent: onlyTrouble },
    ]),
  );
}

/**
 * The link that doubles the length of a shortened list.
 * @param {Route} route
 * @param {number} limit
 * @param {number} total
 */
export function showMore(route, limit, total) {
  const link = h("a", { href: linkWith(route, { limit: String(2 * limit) }) }, "Show more");
  return total > limit && h("p", { class: "rest" }, `${integer(limit)} of ${integer(total)} shown. `, link);
}
