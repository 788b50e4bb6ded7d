// The load of the whole cluster.

/** @import { Snapshot } from "../types.js" */

import { h } from "../dom.js";
import { charts } from "../parts/charts.js";
import { busiestClients } from "../parts/client-table.js";
import { missingNodes, tiles } from "../parts/tiles.js";
import { empty } from "../parts/widgets.js";

/** @param {Snapshot} data */
export function trafficView(data) {
  const { route, stats, history } = data;
  const title = h("header", { class: "title" }, h("h1", {}, "Traffic"));
  if (stats.services.length === 0) return [title, empty("This node has no services.")];
  return [
    title,
    tiles(stats.services, stats.figures, data),
    missingNodes(stats),
    charts(route, stats.services, history),
    busiestClients(data),
  ];
}
