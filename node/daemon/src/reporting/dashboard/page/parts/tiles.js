// The present rate, errors, latency and throughput, each with its last minutes.

/** @import { Point, Rates, Service, Snapshot, Stats, Tone } from "../types.js" */

import { h } from "../dom.js";
import { amount, bytesPerSecond, firstNames, latency, NONE, p99, percent, perSecond } from "../format.js";
import { ERRORS_WARN, errorShare, errorTone, hasLatency, isHttp, measured } from "../states.js";
import { sparkline, withGaps } from "./plot.js";
import { notice } from "./widgets.js";

const RECENT_MS = 5 * 60_000;
const UNKNOWN = "not measured";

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
 * @param {Snapshot} data
 */
export function tiles(services, now, { stats, history }) {
  // All traffic may pass through a node that is missing.
  const isUnknown = now.rate === 0 && now.connections === 0 && stats.nodes.some((node) => node.stale);
  const start = (history?.points.at(-1)?.unix_ms ?? 0) - RECENT_MS;
  const recent = withGaps(history?.points.filter((point) => point.unix_ms > start) ?? []);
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
      h("p", { class: "value" }, isUnknown ? NONE : [number, h("small", {}, unit)]),
      h("p", { class: "detail" }, isUnknown ? UNKNOWN : detail),
      !(history?.incomplete && recent.length === 0) &&
        sparkline(value === NONE ? [] : recent.map((point) => point && pick(point)), tone ?? "first", {
          topMin: pick === errorShare ? ERRORS_WARN : 0,
          floor: 150,
        }),
    );
  };
  const open = `${amount(now.connections)} ${describeOpen(services)}`;
  const known = services.map(measured);
  const tail = now.latency_p99_ms === null ? UNKNOWN : p99(now.latency_p99_ms);
  const received = known.some((it) => it.bytesIn) ? `${bytesPerSecond(now.in_rate)} in` : UNKNOWN;
  const sent = known.some((it) => it.bytesOut) ? bytesPerSecond(now.out_rate) : NONE;
  return h(
    "div",
    { class: "tiles" },
    tile(rateName(services), perSecond(now.rate), open, (point) => point.rate),
    now.error_rate > 0 || known.some((it) => it.allErrors)
      ? tile("Errors", percent(errorShare(now)), `${amount(now.error_rate)} per second`, errorShare, errorTone(now))
      : tile("Errors", NONE, UNKNOWN, errorShare),
    hasLatency(services, [now]) && tile("Latency", latency(now.latency_ms), tail, (point) => point.latency_ms),
    tile("Traffic out", sent, received, (point) => point.out_rate),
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
