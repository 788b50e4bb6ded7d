// Lines and areas in a box of 100 by 100 units, which CSS stretches to any size.

/** @import { Point } from "../types.js" */

import { h } from "../dom.js";

/** @typedef {[number, number] | null} Vertex shares of the width and the height; `null` interrupts the line */

/** Points that are further apart than their length and this tolerance have a gap between them. */
const GAP_MS = 5000;

/**
 * The points, with `null` where the traffic is unknown: in a gap, or while the only busy node was missing.
 * @param {Point[]} points
 * @returns {(Point | null)[]}
 */
export function withGaps(points) {
  return points.flatMap((point, index) => {
    if (point.partial && point.rate === 0 && point.out_rate === 0) return [null];
    const isAfterGap = point.unix_ms - point.over_ms - (points[index - 1]?.unix_ms ?? point.unix_ms) > GAP_MS;
    return isAfterGap ? [null, point] : [point];
  });
}

/**
 * @param {{ vertices: Vertex[], style: string }[]} lines
 * @param {string} [className]
 * @param {number} [floor] where areas end; more than 100 fills the margin below the box
 */
export function plot(lines, className, floor = 100) {
  const paths = lines.flatMap(({ vertices, style }) => {
    const runs = splitRuns(vertices);
    // `h0` makes a dot of a vertex without neighbours.
    const line = runs.map((run) => `M${run.join("L")}h0`).join("");
    const area = runs.map((run) => `M${run[0]?.[0]},${floor}L${run.join("L")}V${floor}z`).join("");
    return [h("path", { class: `area ${style}`, d: area }), h("path", { class: `line ${style}`, d: line })];
  });
  return h(
    "svg",
    { class: className, viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" },
    paths,
  );
}

/**
 * The uninterrupted parts of a line, in the units of the box.
 * @param {Vertex[]} vertices
 */
function splitRuns(vertices) {
  /** @type {string[][][]} */
  const runs = [[]];
  for (const vertex of vertices) {
    if (vertex === null) runs.push([]);
    else runs.at(-1)?.push([(100 * vertex[0]).toFixed(2), (100 - 100 * vertex[1]).toFixed(1)]);
  }
  return runs.filter((run) => run.length > 0);
}

/**
 * A small graph without axes, which starts at zero and at the first value. No values draw a line at zero.
 * @param {(number | null)[]} values
 * @param {string} style
 * @param {object} [options]
 * @param {number} [options.topMin] the least value of the upper edge, which keeps harmless values low
 * @param {number} [options.floor] as for `plot`
 */
export function sparkline(values, style, { topMin = 0, floor } = {}) {
  const known = values.slice(
    Math.max(
      0,
      values.findIndex((value) => value !== null),
    ),
  );
  const shown = known.length > 1 ? known : [known[0] ?? 0, known[0] ?? 0];
  const top = Math.max(topMin, ...shown.map((value) => value ?? 0));
  /** @type {Vertex[]} */
  const vertices = shown.map((value, index) =>
    value === null ? null : [index / (shown.length - 1), value / (top || 1)],
  );
  return plot([{ vertices, style: top === 0 ? "flat" : style }], "sparkline", floor);
}
