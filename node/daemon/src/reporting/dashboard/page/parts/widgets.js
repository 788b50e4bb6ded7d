// Small elements that several views share.

/** @import { Child, State } from "../types.js" */

import { h } from "../dom.js";
import { NAMES_MAX } from "../format.js";
import { serviceLink } from "../route.js";
import { icon } from "./icons.js";

/**
 * A card with a heading.
 * @param {string} title
 * @param {Child} aside shown opposite the heading
 * @param {Child[]} content
 */
export function panel(title, aside, ...content) {
  return h("section", { class: "panel" }, h("header", {}, h("h2", {}, title), aside), content);
}

/** @param {State} state */
export function badge({ label, tone }) {
  return h("span", { class: `badge ${tone}` }, label);
}

/**
 * @param {string} href
 * @param {string} text
 */
export function moreLink(href, text) {
  return h("a", { class: "more", href }, text, icon("next"));
}

/**
 * Links to the first of these services.
 * @param {string[]} names
 * @returns {Child}
 */
export function serviceLinks(names) {
  const links = names
    .slice(0, NAMES_MAX)
    .map((name, index) => [index > 0 && ", ", h("a", { href: serviceLink(name) }, name)]);
  return [links, names.length > NAMES_MAX && ` and ${names.length - NAMES_MAX} more`];
}

/** @param {Child[]} content */
export function notice(...content) {
  return h("p", { class: "notice" }, icon("idle"), h("span", {}, content));
}

/** @param {Child[]} content the reason why a list has no entries */
export function empty(...content) {
  return h("p", { class: "empty" }, content);
}

/**
 * Links of which one is selected.
 * @param {string} label
 * @param {{ text: string, href: string, isCurrent: boolean }[]} options
 */
export function choice(label, options) {
  const links = options.map(({ text, href, isCurrent }) => h("a", { href, "aria-current": isCurrent && "true" }, text));
  return h("div", { class: "choice", role: "group", "aria-label": label }, links);
}

/**
 * Text in which backticks enclose commands.
 * @param {string} text
 * @returns {Child}
 */
export function withCode(text) {
  return text.split("`").map((part, index) => (index % 2 === 1 ? h("code", {}, part) : part));
}
