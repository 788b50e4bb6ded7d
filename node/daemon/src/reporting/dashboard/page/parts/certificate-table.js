// Certificates with their expiry and their next renewal.

/** @import { Certificate, Snapshot, State } from "../types.js" */

import { h } from "../dom.js";
import { date, duration, time } from "../format.js";
import { serviceLink } from "../route.js";
import { row, table, twoLines } from "./table.js";
import { badge } from "./widgets.js";

const SOURCES = { acme: "ACME", cluster: "Stored by Cygnet", file: "File", local: "Issued by the local CA" };
/** The entry of `services` that stands for the port of this page. */
const PAGE = "[page]";

/** The number of services that a row links to. */
const USERS_MAX = 20;

const COLUMNS = [
  { name: "Certificate", style: "name" },
  { name: "State", style: "state" },
  { name: "Expires", style: "wide" },
  { name: "Next renewal", style: "wide" },
  { name: "Used by", style: "wide" },
];

/**
 * The node decides when an expiry is near, because that depends on the lifetime of the certificate.
 * @param {Certificate} certificate
 * @param {Snapshot} data
 * @returns {State}
 */
export function certificateState({ source, expires_unix_ms, expires_soon, error }, { stats }) {
  if (expires_unix_ms === null)
    return error ? { label: "Order failed", tone: "bad" } : { label: "Ordering", tone: "warn" };
  if (expires_unix_ms < stats.unix_ms) return { label: "Expired", tone: "bad" };
  if (error && source !== "acme") return { label: "Refused by clients", tone: "bad" };
  if (error) return { label: "Renewal failed", tone: "warn" };
  return expires_soon ? { label: "Expires soon", tone: "warn" } : { label: "Valid", tone: "good" };
}

/**
 * @param {Certificate[]} certificates
 * @param {Snapshot} data
 */
export function certificateTable(certificates, data) {
  const now = data.stats.unix_ms;
  /** @param {number} unixMs */
  const relative = (unixMs) => (unixMs < now ? `${duration(now - unixMs)} ago` : `in ${duration(unixMs - now)}`);
  /** @param {number} unixMs */
  const absolute = (unixMs) => `${date(unixMs)} ${time(unixMs, false)}`;
  const rows = certificates.map((certificate) => {
    const { name, source, services, expires_unix_ms: expiry, renewal_unix_ms: renewal, error } = certificate;
    const users = services
      .slice(0, USERS_MAX)
      .map((service, index) => [
        index > 0 && ", ",
        service === PAGE ? "this page" : h("a", { href: serviceLink(service) }, service),
      ]);
    return row(COLUMNS, { key: name }, [
      twoLines(name, SOURCES[source]),
      badge(certificateState(certificate, data)),
      expiry === null ? "Not issued yet" : twoLines(relative(expiry), absolute(expiry)),
      renewal === null
        ? twoLines("Manual", source === "file" ? "Replace the file" : h("code", {}, "cygnet certificate replace"))
        : twoLines(renewal <= now ? "Now" : relative(renewal), error ?? absolute(renewal)),
      [users, services.length > USERS_MAX && ` and ${services.length - USERS_MAX} more`],
    ]);
  });
  return table("certificates", COLUMNS, h("tbody", {}, rows));
}
