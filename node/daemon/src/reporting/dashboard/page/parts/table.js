// Tables whose rows become cards on narrow screens, where each cell shows the name of its column.

/** @import { Child } from "../types.js" */

import { h } from "../dom.js";

/** @typedef {{ name: string, style?: string }} Column */

/**
 * @param {string} className
 * @param {Column[]} columns
 * @param {Child} bodies
 */
export function table(className, columns, bodies) {
  const names = columns.map(({ name, style }) => h("th", { scope: "col", class: style }, name));
  return h("table", { class: className }, h("thead", {}, h("tr", {}, names)), bodies);
}

/**
 * The first cell is the heading of the row.
 * @param {Column[]} columns
 * @param {{ key: string, class?: string }} props
 * @param {Child[]} contents
 */
export function row(columns, props, contents) {
  const cells = columns.map(({ name, style }, index) =>
    index === 0
      ? h("th", { scope: "row", class: style }, contents[index])
      : h("td", { class: style, "data-label": name }, contents[index]),
  );
  return h("tr", props, cells);
}

/**
 * The content of a cell, with a smaller line below it.
 * @param {Child} main
 * @param {Child} detail
 * @returns {Child}
 */
export function twoLines(main, detail) {
  return [h("div", {}, main), h("small", {}, detail)];
}
