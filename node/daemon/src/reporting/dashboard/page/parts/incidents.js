// One card for each cause of trouble, with the next step.

/** @import { Incident, Service, Snapshot } from "../types.js" */

import { h } from "../dom.js";
import { capitalize, count, firstNames } from "../format.js";
import { link, serviceLink } from "../route.js";
import { isStillServed, VERDICT_TONES } from "../states.js";
import { icon } from "./icons.js";
import { moreLink, withCode } from "./widgets.js";

/** The number of cards before the others are folded away. */
const CARDS_MAX = 3;
/** These incidents can keep the next steps of the others from working. */
const NEVER_FOLDED = ["node-lost", "no-quorum", "log-stopped"];

/**
 * @param {Incident[]} incidents
 * @param {Snapshot} data
 */
export function incidentCards(incidents, data) {
  const rest = incidents.slice(CARDS_MAX).filter(({ kind }) => !NEVER_FOLDED.includes(kind));
  const cards = incidents.filter((incident) => !rest.includes(incident)).map((incident) => card(incident, data));
  const folded = rest.map((incident) => card(incident, data));
  const more = folded.length > 0 && h("details", {}, h("summary", {}, `Show ${folded.length} more`), folded);
  return cards.length > 0 && h("div", { class: "incidents" }, cards, more);
}

/**
 * @param {Incident} incident
 * @param {Snapshot} data
 */
function card(incident, { route, stats }) {
  const { verdict, kind, subjects, title, services_down } = incident;
  const down = new Set(services_down);
  const served = stats.services.filter((it) => down.has(it.name) && isStillServed(it));
  const { details, remedy } = kind === "server-failed" && served.length > 0 ? doubtCheck(incident, served) : incident;
  const tone = verdict === "OK" ? "idle" : VERDICT_TONES[verdict];
  const lines = details.map((line) => h("li", {}, withCode(line)));
  return h(
    "article",
    { class: `incident ${tone}`, key: `${kind} ${subjects[0]}` },
    h("div", { class: "cause" }, icon(tone), h("h2", {}, capitalize(title)), h("ul", {}, lines)),
    h(
      "div",
      { class: "remedy" },
      remedy !== "" && [h("h3", {}, "Next step"), h("p", {}, withCode(asSentence(remedy)))],
      route.service === null && linkToDetails(incident),
    ),
  );
}

/**
 * Clients go to failed servers if no other is left. If they get good responses there, the check is probably wrong.
 * @param {Incident} incident
 * @param {Service[]} served
 */
function doubtCheck({ details, remedy, services_down }, served) {
  const names = firstNames(served.map(({ name }) => name));
  const doubt = "verify the health check; `cygnet config history` shows recent changes";
  return {
    details: [...details, `requests for ${names} still go to these servers, and succeed`],
    remedy: served.length === services_down.length ? doubt : remedy,
  };
}

/**
 * A remedy may be a bare command, or start with a name such as `lb2`.
 * @param {string} remedy
 */
function asSentence(remedy) {
  const [, command, place = ""] = /^((?:cygnet|ip) [^`;]*?)( on .*)?$/.exec(remedy) ?? [];
  if (command !== undefined) return `Run \`${command}\`${place}`;
  return /^[a-z]+[ ,]/.test(remedy) ? capitalize(remedy) : remedy;
}

/** @param {Incident} incident */
function linkToDetails({ kind, services_down, services_degraded }) {
  if (kind.startsWith("certificate") || kind === "renewal-failed")
    return moreLink(link("certificates"), "Certificates");
  const [first, ...others] = [...services_down, ...services_degraded];
  if (first === undefined || kind.includes("holder")) return moreLink(link("events"), "Events");
  if (others.length === 0) return moreLink(serviceLink(first), `Open ${first}`);
  return moreLink(link("services", { trouble: "1" }), `Show the ${count(others.length + 1, "service")}`);
}
