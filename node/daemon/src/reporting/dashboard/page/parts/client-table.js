// The clients that cause the most traffic.

/** @import { Snapshot } from "../types.js" */

import { h } from "../dom.js";
import { amount, bytesPerSecond, duration } from "../format.js";
import { row, table, twoLines } from "./table.js";
import { empty, panel } from "./widgets.js";

const COLUMNS = [
  { name: "Client", style: "name" },
  { name: "Open", style: "number" },
  { name: "Out", style: "number" },
  { name: "In", style: "number" },
  { name: "Oldest", style: "number" },
];

/**
 * A port without a password does not reveal clients.
 * @param {Snapshot} data
 */
export function busiestClients({ clients, stats }) {
  const rows = (clients ?? []).map(({ client, node, connections, out_per_s, in_per_s, age_ms }) =>
    row(COLUMNS, { key: `${client} ${node}` }, [
      twoLines(client, node && `through ${node}`),
      amount(connections),
      bytesPerSecond(out_per_s),
      bytesPerSecond(in_per_s),
      duration(age_ms),
    ]),
  );
  const content =
    rows.length > 0
      ? table("clients", COLUMNS, h("tbody", {}, rows))
      : empty(clients ? "No client is connected." : "Loading…");
  return !stats.public && panel("Busiest clients", null, content);
}
