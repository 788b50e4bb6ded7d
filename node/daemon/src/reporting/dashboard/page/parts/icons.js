// Line icons on a grid of 24 units. Text beside an icon always carries its meaning.

import { h } from "../dom.js";

const CIRCLE = "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18z";

const PATHS = {
  good: `${CIRCLE}M8 12.3l2.8 2.8 5.2-5.6`,
  idle: `${CIRCLE}M12 11.5v4.5M12 8v.01`,
  warn: "M12 3.5l9.5 16.5h-19zM12 10v4M12 17v.01",
  bad: "M8.3 3h7.4L21 8.3v7.4L15.7 21H8.3L3 15.7V8.3zM9 9l6 6M15 9l-6 6",
  node: "M4 4.5h16v6H4zM4 13.5h16v6H4zM7.5 7.5h.01M7.5 16.5h.01",
  clients: `${CIRCLE}M3 12h18M12 3c-4.5 5-4.5 13 0 18M12 3c4.5 5 4.5 13 0 18`,
  search: "M10.5 4a6.5 6.5 0 1 0 0 13 6.5 6.5 0 0 0 0-13zM15.5 15.5L20 20",
  next: "M5 12h14M13 6l6 6-6 6",
};

/** @param {keyof typeof PATHS} name */
export function icon(name) {
  return h("svg", { class: "icon", viewBox: "0 0 24 24", "aria-hidden": "true" }, h("path", { d: PATHS[name] }));
}

/** The swan, on a grid of 32 units. */
export const SWAN =
  "M5.5 12.6l3.7-3.2c.7-2 2.3-3.1 4.2-3.1 2.3 0 4 1.7 4 3.9 0 3.5-4.6 5.4-4.6 8.2 0 .5.2.9.5 1.2" +
  " 1.3-2 3.4-3 6-3 2.4 0 4.9.3 7.2-2 .3 6.6-3.4 10.9-9.4 10.9h-1.6c-3.7 0-6.1-2.5-6.1-5.8" +
  " 0-4.4 5.2-6.8 5.2-9.2 0-.7-.5-1.1-1.1-1.1-1.2 0-1.3 1.9-3.1 2.3z";
