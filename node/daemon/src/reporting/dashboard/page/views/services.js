// All services with their servers, with search.

/** @import { Filter } from "../parts/filter.js" */
/** @import { RankedService } from "../states.js" */
/** @import { Snapshot } from "../types.js" */

import { h } from "../dom.js";
import { filterBar, readFilter, showMore } from "../parts/filter.js";
import { serviceTable, totalsNote } from "../parts/service-table.js";
import { missingNodes } from "../parts/tiles.js";
import { empty } from "../parts/widgets.js";
import { rankServices, serverHasTrouble, serverState } from "../states.js";

/** The approximate number of rows before "Show more". The time that a search takes grows with it. */
const PAGE_ROWS = 80;
const SERVERS_MAX = 8;

/** @param {Snapshot} data */
export function servicesView(data) {
  const { route, stats } = data;
  const rows = stats.services.reduce((sum, { servers }) => sum + 1 + Math.min(servers.length, SERVERS_MAX), 0);
  const filter = readFilter(route, Math.ceil((PAGE_ROWS * stats.services.length) / (rows || 1)) || PAGE_ROWS);
  const all = rankServices(data, stats.services);
  const found = all.flatMap((entry) => select(entry, filter));
  const counts = stats.selection?.services ?? {
    all: all.length,
    trouble: all.filter((entry) => entry.hasTrouble).length,
  };
  return [
    h("header", { class: "title" }, h("h1", {}, "Services"), filterBar(route, "Search services and servers", counts)),
    missingNodes(stats),
    h(
      "div",
      { class: "panel" },
      found.length > 0 ? serviceTable(found.slice(0, filter.limit), SERVERS_MAX, stats) : empty("No service matches."),
      showMore(route, filter.limit, stats.selection?.services.found ?? found.length),
    ),
    totalsNote(),
  ];
}

/**
 * A service with those of its servers that pass the filter; nothing if neither it nor a server does.
 * @param {RankedService} entry
 * @param {Filter} filter
 */
function select(entry, { onlyTrouble, matches }) {
  if (onlyTrouble && !entry.hasTrouble) return [];
  const { name, names, listen, servers: all } = entry.service;
  const own = [name, ...names, ...listen];
  const candidates = onlyTrouble && all.some(serverHasTrouble) ? all.filter(serverHasTrouble) : all;
  if (matches(...own)) return [{ ...entry, servers: candidates }];
  const servers = candidates.filter((it) => matches(...own, it.name, it.host, it.address, serverState(it).label));
  return servers.length > 0 ? [{ ...entry, servers }] : [];
}
