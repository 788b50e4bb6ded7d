// The first screen: trouble, the cluster, the present load, and the services that are in trouble or busiest.

/** @import { Snapshot } from "../types.js" */

import { h } from "../dom.js";
import { count } from "../format.js";
import { eventList, isRoutine, joinNodes, namedEvents } from "../parts/event-list.js";
import { incidentCards } from "../parts/incidents.js";
import { serviceTable, totalsNote } from "../parts/service-table.js";
import { missingNodes, tiles } from "../parts/tiles.js";
import { topology } from "../parts/topology.js";
import { moreLink, notice, panel } from "../parts/widgets.js";
import { link } from "../route.js";
import { rankServices, serverHasTrouble } from "../states.js";

const SERVICES_MAX = 8;
const SERVERS_MAX = 3;
const EVENTS_MAX = 6;

/** @param {Snapshot} data */
export function overview(data) {
  const { status, stats } = data;
  const notable = namedEvents(data)?.filter((event) => !isRoutine(event));
  const isWitness = status.members.some((member) => member.here && member.witness);
  const total = stats.selection?.services.all ?? stats.services.length;
  const hasServices = total > 0;
  // Totals change their order less often than rates.
  const busiest = [...stats.services].sort((a, b) => b.figures.total - a.figures.total);
  const entries = rankServices(data, busiest)
    .slice(0, SERVICES_MAX)
    .map((entry) => ({ ...entry, servers: entry.service.servers.filter(serverHasTrouble) }));
  const all = moreLink(link("services"), total > 1 ? `All ${count(total, "service")}` : "All servers");
  return [
    incidentCards(
      status.incidents.filter((incident) => incident.verdict !== "OK"),
      data,
    ),
    isWitness && notice(`${status.node} is a witness and does not see the services. Open the page of another node.`),
    h("div", { class: "summary" }, topology(data), hasServices && tiles(stats.services, stats.figures, data)),
    hasServices && missingNodes(stats),
    incidentCards(
      status.incidents.filter((incident) => incident.verdict === "OK"),
      data,
    ),
    status.bans &&
      h("p", { class: "rest bans" }, `Bans: ${status.bans.networks} in force, ${count(status.bans.hits, "hit")}.`),
    hasServices && panel("Services", all, serviceTable(entries, SERVERS_MAX, stats)),
    panel(
      "Latest events",
      moreLink(link("events"), "All events"),
      eventList(notable && joinNodes(notable).slice(0, EVENTS_MAX)),
    ),
    hasServices && totalsNote(),
  ];
}
