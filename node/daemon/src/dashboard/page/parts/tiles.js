// The present rate, errors, latency and throughput, each with its last minutes.

/** @import { Point, Rates, Service, Stats, Tone } from "../types.js" */

import { h } from "../dom.js";
import { amount, bytesPerSecond, firstNames, latency, percent, perSecond } from "../format.js";
import { ERRORS_WARN, errorShare, errorTone, isHttp } from "../states.js";
import { sparkline } from "./plot.js";
import { notice } from "./widgets.js";

const RECENT_MS = 5 * 60_000;

/**
 * The name of what the rate of these services counts.
 * @param {Service[]} services
 */
export function rateName(services) {
  if (services.every(isHttp)) return "Requests";
  return services.some(isHttp) ? "Rate" : "New connections";
}

/**
 * The word for `connections`, which are requests where those are balanced.
 * @param {Service[]} services
 */
export function describeOpen(services) {
  return services.some(isHttp) ? "in flight" : "open";
}

/**
 * @param {Service[]} services
 * @param {Rates} now
 * @param {Point[] | null} history
 */
export function tiles(services, now, history) {
  const start = (history?.at(-1)?.unix_ms ?? 0) - RECENT_MS;
  const recent = history?.filter((point) => point.unix_ms > start) ?? [];
  /**
   * @param {string} name
   * @param {string} value
   * @param {string} detail
   * @param {(point: Point) => number | null} pick
   * @param {Tone | null} [tone]
   */
  const tile = (name, value, detail, pick, tone) => {
    const [, number = value, unit] = /^(<?[\d.]+[kMGT]?)(.*)$/.exec(value) ?? [];
    return h(
      "section",
      { class: `tile ${tone ?? ""}` },
      h("h2", {}, name),
      h("p", { class: "value" }, number, h("small", {}, unit)),
      h("p", { class: "detail" }, detail),
      sparkline(recent.map(pick), tone ?? "first", { topMin: pick === errorShare ? ERRORS_WARN : 0, floor: 150 }),
    );
  };
  const open = `${amount(now.connections)} ${describeOpen(services)}`;
  const p99 = now.latency_p99_ms === null ? "not measured" : `p99 ${latency(now.latency_p99_ms)}`;
  return h(
    "div",
    { class: "tiles" },
    tile(rateName(services), perSecond(now.rate), open, (point) => point.rate),
    tile("Errors", percent(errorShare(now)), `${amount(now.error_rate)} per second`, errorShare, errorTone(now)),
    tile("Latency", latency(now.latency_ms), p99, (point) => point.latency_ms),
    tile("Traffic out", bytesPerSecond(now.out_rate), `${bytesPerSecond(now.in_rate)} in`, (point) => point.out_rate),
  );
}

/**
 * Names the nodes that are missing from the present figures.
 * @param {Stats} stats
 */
export function missingNodes({ nodes }) {
  const stale = nodes.filter((node) => node.stale);
  const why = stale[0]?.problem ? `: ${stale[0].problem}` : "";
  return stale.length > 0 && notice(`Rates do not include ${firstNames(stale.map(({ name }) => name))}${why}.`);
}
