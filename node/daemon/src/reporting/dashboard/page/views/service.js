// One service in full.

/** @import { Service, Snapshot } from "../types.js" */

import { h } from "../dom.js";
import { amount, duration } from "../format.js";
import { certificateTable } from "../parts/certificate-table.js";
import { charts } from "../parts/charts.js";
import { busiestClients } from "../parts/client-table.js";
import { eventList, joinNodes, namedEvents } from "../parts/event-list.js";
import { failurePanel } from "../parts/failure-table.js";
import { filterBar, readFilter, showMore } from "../parts/filter.js";
import { incidentCards } from "../parts/incidents.js";
import { policyPanel, rulePanel } from "../parts/rule-table.js";
import { describeEvidence, describeService, serverTable, totalsNote } from "../parts/service-table.js";
import { missingNodes, tiles } from "../parts/tiles.js";
import { badge, empty, panel } from "../parts/widgets.js";
import { link } from "../route.js";
import { affects, SERVICE_STATES, serverHasTrouble, serverState, serviceStates, sortServers } from "../states.js";

const PAGE_SIZE = 100;
const EVENTS_MAX = 10;

/** @param {Snapshot} data */
export function serviceView(data) {
  const { route, status, stats, history } = data;
  const service = stats.services.find(({ name }) => name === route.service);
  if (service === undefined) {
    const back = h("a", { href: link("services") }, "Show all services");
    return [h("h1", {}, "Unknown service"), h("p", {}, `There is no service ${route.service}. `, back)];
  }
  const certificates = stats.certificates.filter(({ services }) => services.includes(service.name));
  const events = namedEvents(data)?.filter(({ subject }) => subject === `service ${service.name}`);
  return [
    heading(service, data),
    incidentCards(
      status.incidents.filter((incident) => affects(incident, service.name)),
      data,
    ),
    tiles([service], service.figures, data),
    missingNodes(stats),
    policyPanel(data),
    rulePanel(service, data),
    service.servers.length > 0 && servers(service, data),
    failurePanel(data),
    charts(route, [service], history),
    certificates.length > 0 && panel("Certificates", null, certificateTable(certificates, data)),
    busiestClients(data),
    panel("Latest events", null, eventList(events && joinNodes(events).slice(0, EVENTS_MAX))),
    totalsNote(),
  ];
}

/**
 * @param {Service} service
 * @param {Snapshot} data
 */
function heading(service, { status, stats }) {
  const state = serviceStates(status)(service.name);
  const evidence = status.services.find(({ name }) => name === service.name)?.evidence;
  const aliases = service.names.filter((name) => name !== service.name);
  const since = service.state === state ? [`${state} for ${duration(service.state_ms)}`] : [];
  const responses = service.figures.responses?.map(
    (total, index) => index > 0 && h("div", {}, h("dt", {}, `${index + 1}xx`), h("dd", {}, amount(total))),
  );
  return h(
    "header",
    { class: "title" },
    h(
      "div",
      {},
      h("h1", {}, service.name, " ", badge(SERVICE_STATES[state])),
      h(
        "p",
        {},
        describeService(service, stats),
        [...aliases, ...since].map((text) => ` · ${text}`),
      ),
      evidence &&
        h("p", { class: "evidence" }, describeEvidence(evidence), evidence.test && ` · test ${evidence.test}`),
      service.serves_files && files(service),
    ),
    responses && h("dl", { class: "responses" }, responses),
  );
}

/**
 * @param {Service} service
 * @param {Snapshot} data
 */
function servers(service, { route }) {
  const all = service.servers;
  const { onlyTrouble, matches, limit } = readFilter(route, PAGE_SIZE);
  const troubled = all.filter(serverHasTrouble);
  const found = (onlyTrouble ? troubled : all).filter((it) =>
    matches(it.name, it.host, it.address, serverState(it).label),
  );
  return panel(
    "Servers",
    filterBar(route, "Search servers", { all: all.length, trouble: troubled.length }),
    found.length > 0 ? serverTable(sortServers(found).slice(0, limit), service) : empty("No server matches."),
    showMore(route, limit, found.length),
  );
}

/** @param {Service} service */
function files({ directories }) {
  const paths = directories?.map((path, index) => [index > 0 && ", ", h("code", {}, path)]);
  return h("p", {}, "Static files", paths ? [" from ", paths] : " · a page without a password hides their directory");
}
