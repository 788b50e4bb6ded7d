// Numbers, durations and times as text.

export const NONE = "–";
const NBSP = "\u00a0";
/** The number of names in a list before the others are only counted. */
export const NAMES_MAX = 3;

/**
 * Three significant digits at most, and the index of the power of 1000.
 * @param {number} value
 * @param {number} powerMax
 * @returns {[number, number]}
 */
function scale(value, powerMax) {
  let power = 0;
  while (value / 1000 ** power >= 999.5 && power < powerMax) power += 1;
  const scaled = value / 1000 ** power;
  return [Number(scaled.toFixed(scaled >= 99.95 ? 0 : scaled >= 0.995 ? 1 : 2)), power];
}

/** @param {number} value */
export function amount(value) {
  const [number, power] = scale(value, 4);
  return `${number}${["", "k", "M", "G", "T"][power]}`;
}

/** @param {number} value */
export function perSecond(value) {
  return `${amount(value)}/s`;
}

/** @param {number} value */
export function bytes(value) {
  const [number, power] = scale(Math.round(value), 5);
  return `${number}${NBSP}${["B", "kB", "MB", "GB", "TB", "PB"][power]}`;
}

/** @param {number} value */
export function bytesPerSecond(value) {
  return `${bytes(value)}/s`;
}

/** @param {number | null} ms */
export function latency(ms) {
  if (ms === null) return NONE;
  const [number, power] = scale(ms, 1);
  return `${number}${NBSP}${["ms", "s"][power]}`;
}

/**
 * The 99th percentile is estimated from a histogram, so more digits would be false precision.
 * @param {number} ms
 */
export function p99(ms) {
  return `p99${NBSP}~${latency(Number(ms.toPrecision(1)))}`;
}

/** @param {number} share between 0 and 1 */
export function percent(share) {
  return share > 0 && share < 0.0001 ? `<0.01${NBSP}%` : `${amount(share * 100)}${NBSP}%`;
}

/** @param {number} ms */
export function duration(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  const [minutes, hours, days] = [Math.floor(seconds / 60), Math.floor(seconds / 3600), Math.floor(seconds / 86_400)];
  if (seconds < 60) return `${seconds}${NBSP}s`;
  if (minutes < 60) return `${minutes}${NBSP}min`;
  if (hours < 48) return `${hours}${NBSP}h${NBSP}${minutes % 60}${NBSP}min`;
  return `${days}${NBSP}days`;
}

/** @param {number} value */
const pad = (value) => String(value).padStart(2, "0");

/**
 * The time of day in the browser's time zone.
 * @param {number} unixMs
 */
export function time(unixMs, withSeconds = true) {
  const at = new Date(unixMs);
  return [at.getHours(), at.getMinutes(), ...(withSeconds ? [at.getSeconds()] : [])].map(pad).join(":");
}

/** @param {number} unixMs */
export function date(unixMs) {
  const at = new Date(unixMs);
  return [at.getFullYear(), at.getMonth() + 1, at.getDate()].map(pad).join("-");
}

/** @param {number} value */
export function integer(value) {
  return value.toLocaleString("en");
}

/**
 * @param {number} number
 * @param {string} noun
 */
export function count(number, noun) {
  return `${integer(number)} ${noun}${number === 1 ? "" : "s"}`;
}

/**
 * @param {string[]} names
 * @param {number} [total] if `names` has only the first ones
 */
export function firstNames(names, total = names.length) {
  const more = total - Math.min(names.length, NAMES_MAX);
  return names.slice(0, NAMES_MAX).join(", ") + (more > 0 ? ` and ${more} more` : "");
}

/** @param {string} text */
export function capitalize(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/**
 * A name that is derived from the address, such as `10.1.0.11-9`, would read as a range. The commands accept both.
 * @param {{ name: string, address: string }} server
 */
export function serverLabel({ name, address }) {
  return address.replace(":", "-") === name ? address : name;
}
