// The graphs of the last hours. They share one cursor, which the pointer or the arrow keys move.

/** @import { Vertex } from "./plot.js" */
/** @import { History, Mark, Point, Rates, Route, Service } from "../types.js" */

import { h, redraw } from "../dom.js";
import { bytesPerSecond, latency, NONE, perSecond, time } from "../format.js";
import { linkWith } from "../route.js";
import { hasLatency, isHttp } from "../states.js";
import { plot, withGaps } from "./plot.js";
import { rateName } from "./tiles.js";
import { choice, empty, panel } from "./widgets.js";

/** @typedef {{ name: string, style: string, pick: (point: Point) => number | null }} Series */
/** @typedef {{ title: string, format: (value: number) => string, series: Series[] }} Chart */
/** @typedef {{ points: Point[], marks: Mark[], from: number, to: number }} Period */

const MINUTE_MS = 60_000;
const RANGES = [
  { name: "5m", text: "5 min", ms: 5 * MINUTE_MS },
  { name: "1h", text: "1 h", ms: 60 * MINUTE_MS },
  { name: "6h", text: "6 h", ms: 360 * MINUTE_MS },
];
const DEFAULT_RANGE = "1h";
const TICK_MINUTES = [1, 2, 5, 10, 15, 30, 60, 120];
const TICKS_MAX = 5;
/** The status classes, by their index in `response_rates`. */
const CLASSES = [
  { index: 1, name: "2xx", style: "good" },
  { index: 2, name: "3xx", style: "idle" },
  { index: 3, name: "4xx", style: "client-errors" },
  { index: 4, name: "5xx", style: "errors" },
];
/** The number of marks that are listed below the graphs. */
const MARKS_LISTED = 6;

/** @type {number | null} The time under the cursor. */
let cursor = null;

/** @param {number | null} unixMs */
function moveCursor(unixMs) {
  if (cursor === unixMs) return;
  cursor = unixMs;
  redraw();
}

/**
 * @param {Service[]} services
 * @param {Point[]} points
 * @returns {Chart[]}
 */
function chartsOf(services, points) {
  /** @type {(name: string, style: string, field: keyof Rates) => Series} */
  const series = (name, style, field) => ({ name, style, pick: (point) => point[field] });
  /** @type {Series[]} */
  const classes = CLASSES.map(({ index, ...look }) => ({
    ...look,
    pick: (point) => point.response_rates?.[index] ?? null,
  }));
  const rates = [series("All", "first", "rate"), ...(services.some(isHttp) ? classes : [])];
  const latencies = {
    title: "Latency to the first byte",
    format: latency,
    series: [series("Mean", "first", "latency_ms"), series("p99", "second", "latency_p99_ms")],
  };
  return [
    { title: rateName(services), format: perSecond, series: rates },
    { title: "Errors", format: perSecond, series: [series("5xx and failed connections", "errors", "error_rate")] },
    ...(hasLatency(services, points) ? [latencies] : []),
    {
      title: "Traffic",
      format: bytesPerSecond,
      series: [series("Out", "first", "out_rate"), series("In", "second", "in_rate")],
    },
  ];
}

/**
 * @param {Route} route
 * @param {Service[]} services
 * @param {History | null} history
 */
export function charts(route, services, history) {
  const wanted = RANGES.find(({ name }) => name === route.query.get("range"))?.name ?? DEFAULT_RANGE;
  const to = history?.points.at(-1)?.unix_ms ?? 0;
  const start = to - (RANGES.find(({ name }) => name === wanted)?.ms ?? 0);
  const points = history?.points.filter((point) => point.unix_ms >= start) ?? [];
  const from = Math.min(points[0]?.unix_ms ?? to, to - MINUTE_MS);
  const marks = history?.marks.filter((mark) => mark.unix_ms >= from && mark.unix_ms <= to) ?? [];
  const period = { points, marks, from, to };
  const options = RANGES.map(({ name, text }) => ({
    text,
    href: linkWith(route, { range: name }),
    isCurrent: name === wanted,
  }));
  return panel(
    "History",
    choice("Period", options),
    history?.incomplete &&
      h("p", { class: "rest" }, "Only the busiest services have a history, so that of this one may have gaps."),
    points.length > 0
      ? h(
          "div",
          { class: "charts" },
          chartsOf(services, points).map((chart) => figure(chart, period)),
        )
      : !history?.incomplete && empty(history === null ? "Loading…" : "The first values come within a few seconds."),
    marks.length > 0 && markList(marks),
    points.slice(1).some((point) => point.partial) &&
      h("p", { class: "rest" }, "Shaded times lack the traffic of a node that was down or cut off."),
  );
}

/**
 * The legend of the latest marks.
 * @param {Mark[]} marks
 */
function markList(marks) {
  const items = marks
    .slice(-MARKS_LISTED)
    .map(({ unix_ms, kind, what }) => h("li", { class: kind }, h("time", {}, time(unix_ms)), ` ${what}`));
  const hidden = marks.length - MARKS_LISTED;
  return h(
    "ol",
    { class: "marks", "aria-label": "Changes" },
    hidden > 0 && h("li", {}, `${hidden} earlier changes`),
    items,
  );
}

/**
 * The index of the point that is nearest to a time.
 * @param {Point[]} points
 * @param {number} unixMs
 */
function nearest(points, unixMs) {
  const distances = points.map((point) => Math.abs(point.unix_ms - unixMs));
  return distances.indexOf(Math.min(...distances));
}

/**
 * @param {Chart} chart
 * @param {Period} period
 */
function figure(chart, period) {
  const { points, from, to } = period;
  const index = nearest(points, cursor ?? to);
  const point = /** @type {Point} */ (points[index]);
  const readings = chart.series.map(({ name, style, pick }) => {
    const value = pick(point);
    return { name, style, text: value === null ? NONE : chart.format(value) };
  });
  const legend = readings.map(({ name, style, text }) =>
    h("span", { class: `key ${style}` }, `${name} `, h("b", {}, text)),
  );
  const slider = {
    class: "canvas",
    role: "slider",
    tabindex: 0,
    "aria-label": `${chart.title} over time`,
    "aria-valuemin": 0,
    "aria-valuemax": points.length - 1,
    "aria-valuenow": index,
    "aria-valuetext": [time(point.unix_ms), ...readings.map(({ name, text }) => `${name} ${text}`)].join(", "),
    onpointermove: (/** @type {PointerEvent & { currentTarget: Element }} */ event) => {
      const { left, width } = event.currentTarget.getBoundingClientRect();
      const pointed = from + ((event.clientX - left) / width) * (to - from);
      moveCursor(points[nearest(points, pointed)]?.unix_ms ?? null);
    },
    onkeydown: (/** @type {KeyboardEvent} */ event) => {
      const target = { ArrowLeft: index - 1, ArrowRight: index + 1, Home: 0, End: points.length - 1 }[event.key];
      if (target === undefined) return;
      event.preventDefault();
      moveCursor((points[target] ?? point).unix_ms);
    },
    onpointerleave: () => moveCursor(null),
    onblur: () => moveCursor(null),
  };
  return h(
    "figure",
    { class: "chart" },
    h("figcaption", {}, h("h3", {}, chart.title), cursor !== null && h("time", {}, time(point.unix_ms)), legend),
    h("div", slider, drawing(chart, period, cursor === null ? null : point.unix_ms)),
  );
}

/**
 * @param {Chart} chart
 * @param {Period} period
 * @param {number | null} pointed the time of the cursor
 */
function drawing({ series, format }, { points, marks, from, to }, pointed) {
  const top = roundUp(Math.max(...series.flatMap(({ pick }) => points.map((point) => pick(point) ?? 0))));
  /** @param {number} unixMs */
  const across = (unixMs) => (unixMs - from) / (to - from);
  // A line at zero is grey, so that red and amber appear only with errors.
  const used = series.filter(({ pick }) => points.some(pick));
  const drawn = used.length > 0 ? used : series.slice(0, 1).map(({ pick }) => ({ pick, style: "flat" }));
  const lines = drawn.map(({ pick, style }) => {
    /** @type {Vertex[]} */
    const vertices = withGaps(points).map((point) => {
      const value = point && pick(point);
      return point === null || value === null ? null : [across(point.unix_ms), value / top];
    });
    return { vertices, style };
  });
  const grid = [0, 0.5, 1].flatMap((share) => {
    const y = `${100 - 100 * share}%`;
    const label = h("text", { x: -8, y, dy: 4, "text-anchor": "end" }, share === 0 ? "0" : format(share * top));
    return [h("line", { class: "grid", x2: "100%", y1: y, y2: y }), label];
  });
  const labels = ticks(from, to).map((tick) =>
    h("text", { x: `${100 * across(tick)}%`, y: "100%", dy: 18, "text-anchor": "middle" }, time(tick, false)),
  );
  const shades = points
    .slice(1)
    .filter((point) => point.partial)
    .map(({ unix_ms, over_ms }) => {
      const [left, right] = [Math.max(0, across(unix_ms - over_ms)), across(unix_ms)];
      return h("rect", { class: "partial", x: `${100 * left}%`, width: `${100 * (right - left)}%`, height: "100%" });
    });
  const changes = marks.map(({ unix_ms, kind, what }) => {
    const x = `${100 * across(unix_ms)}%`;
    const title = h("title", {}, `${time(unix_ms)} ${what}`);
    return h(
      "g",
      { class: `mark ${kind}` },
      title,
      h("line", { x1: x, x2: x, y2: "100%" }),
      h("circle", { cx: x, r: 4 }),
    );
  });
  const x = pointed !== null && `${100 * across(pointed)}%`;
  const pointer = x && h("line", { class: "cursor", x1: x, x2: x, y2: "100%" });
  return h(
    "svg",
    { "aria-hidden": "true" },
    h("g", {}, shades),
    h("g", {}, grid, labels),
    plot(lines),
    h("g", {}, changes),
    pointer,
  );
}

/**
 * The next value whose half is a round number too.
 * @param {number} value
 */
function roundUp(value) {
  if (value <= 0) return 1;
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 2, 3, 4, 6, 8].find((factor) => factor * unit >= value) ?? 10);
}

/**
 * Round times for the axis.
 * @param {number} from
 * @param {number} to
 */
function ticks(from, to) {
  const step = MINUTE_MS * (TICK_MINUTES.find((minutes) => to - from <= minutes * MINUTE_MS * TICKS_MAX) ?? 120);
  const first = Math.ceil(from / step) * step;
  return Array.from({ length: Math.floor((to - first) / step) + 1 }, (_, index) => first + index * step);
}
