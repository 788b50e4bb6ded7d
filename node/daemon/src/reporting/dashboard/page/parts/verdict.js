// The verdict at the top of each view, and the meters that show how much of the whole is affected.

/** @import { Headline } from "../headline.js" */
/** @import { Snapshot, State, Tone } from "../types.js" */

import { h } from "../dom.js";
import { integer } from "../format.js";
import { link } from "../route.js";
import { allServerStates, allServiceStates, isTrouble } from "../states.js";
import { icon } from "./icons.js";
import { nodeState } from "./topology.js";
import { withCode } from "./widgets.js";

/** @type {Tone[]} */
const TONE_ORDER = ["bad", "warn", "good", "idle"];
/** A meter has one segment for each item up to this number, and above it one for each colour. */
const SEGMENTS_MAX = 64;
/** The smallest width of a segment, in percent: one failure among thousands must be visible. */
const SEGMENT_MIN = 1.5;
const SEGMENT_GAP = 0.5;

/**
 * @param {Headline} headline
 * @param {Snapshot | null} data
 */
export function verdictBanner({ tone, text, advice }, data) {
  return h(
    "section",
    { class: `verdict ${tone}` },
    h("div", { class: "headline", role: "status" }, icon(tone), h("h1", {}, text)),
    advice && h("p", { class: "advice" }, withCode(advice)),
    data && !data.isOffline && meters(data),
  );
}

/**
 * The short form for the other views, which is shown only in trouble.
 * @param {Headline} headline
 */
export function verdictLine({ tone, text, advice }) {
  const line = h(
    "p",
    { class: `verdict-line ${tone}` },
    icon(tone),
    h("span", {}, h("a", { href: link("") }, text), advice && h("span", { "aria-live": "off" }, withCode(advice))),
  );
  return h("div", { role: "status" }, isTrouble(tone) && line);
}

/** @param {Snapshot} data */
function meters(data) {
  const { status, stats } = data;
  const nodes = status.members.map((member) => nodeState(member, data));
  return h(
    "div",
    { class: "meters" },
    nodes.some(({ tone }) => isTrouble(tone)) && meter("Nodes", nodes.map(asHealth)),
    meter("Services", allServiceStates(status, stats)),
    meter("Servers", allServerStates(stats)),
  );
}

/**
 * A standby is as healthy as an active node.
 * @param {State} state
 * @returns {State}
 */
function asHealth(state) {
  return isTrouble(state.tone) ? state : { label: "Healthy", tone: "good" };
}

/**
 * @param {string} name
 * @param {State[]} states
 */
function meter(name, states) {
  const groups = TONE_ORDER.map((tone) => ({ tone, members: states.filter((state) => state.tone === tone) }));
  const present = groups.filter(({ members }) => members.length > 0);
  const legend = present.flatMap(({ tone, members }) =>
    countByWord(members).map(([word, total]) => h("span", { class: tone }, h("b", {}, integer(total)), ` ${word}`)),
  );
  const segments =
    states.length <= SEGMENTS_MAX
      ? present.flatMap(({ tone, members }) => members.map(() => ({ tone, size: 1 })))
      : present.map(({ tone, members }) => ({
          tone,
          size: Math.max(SEGMENT_MIN, (100 * members.length) / states.length),
        }));
  return states.length > 0 && h("div", { class: "meter" }, h("p", {}, h("span", {}, name), legend), bar(segments));
}

/**
 * Each kind of trouble is counted by itself, as in the headline and the tables.
 * @param {State[]} states
 */
function countByWord(states) {
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const word of states.map(describe)) counts.set(word, (counts.get(word) ?? 0) + 1);
  return [...counts].sort();
}

/** @param {State} state */
function describe({ tone, label }) {
  if (tone === "good" || tone === "idle") return { good: "healthy", idle: "not in use" }[tone];
  return label.toLowerCase().replace(/^errors$/, "with errors");
}

/** @param {{ tone: Tone, size: number }[]} segments */
function bar(segments) {
  const unit = (100 + SEGMENT_GAP) / segments.reduce((sum, { size }) => sum + size, 0);
  let start = 0;
  const rects = segments.map(({ tone, size }) => {
    const x = start;
    start += size * unit;
    return h("rect", { class: tone, x: `${x}%`, width: `${size * unit - SEGMENT_GAP}%`, height: "100%", rx: 2 });
  });
  return h("svg", { "aria-hidden": "true" }, rects);
}
