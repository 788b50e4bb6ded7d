// All certificates: those in trouble first, then by expiry.

/** @import { Certificate, Snapshot } from "../types.js" */

import { h } from "../dom.js";
import { certificateState, certificateTable } from "../parts/certificate-table.js";
import { filterBar, readFilter, showMore } from "../parts/filter.js";
import { empty } from "../parts/widgets.js";
import { isTrouble } from "../states.js";

const PAGE_SIZE = 100;

/** @param {Snapshot} data */
export function certificatesView(data) {
  const { route, stats } = data;
  const { onlyTrouble, matches, limit } = readFilter(route, PAGE_SIZE);
  /** @param {Certificate} certificate */
  const hasTrouble = (certificate) => isTrouble(certificateState(certificate, data).tone);
  const all = [...stats.certificates].sort((a, b) => (a.expires_unix_ms ?? 0) - (b.expires_unix_ms ?? 0));
  const troubled = all.filter(hasTrouble);
  const others = onlyTrouble ? [] : all.filter((certificate) => !hasTrouble(certificate));
  const found = [...troubled, ...others].filter(({ name, services }) => matches(name, ...services));
  const counts = stats.selection?.certificates ?? { all: all.length, trouble: troubled.length };
  const nothing = empty(counts.all > 0 ? "No certificate matches." : "No service uses a certificate.");
  return [
    h("header", { class: "title" }, h("h1", {}, "Certificates"), filterBar(route, "Search certificates", counts)),
    h(
      "div",
      { class: "panel" },
      found.length > 0 ? certificateTable(found.slice(0, limit), data) : nothing,
      showMore(route, limit, stats.selection?.certificates.found ?? found.length),
    ),
  ];
}
