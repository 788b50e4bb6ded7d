// Draws lines over time into an <svg>. Colours and dashes come from page.css, by class, and all texts become text nodes.
"use strict";

const EDGE = { left: 52, right: 12, top: 8, bottom: 20 };

function shape(svg, name, attributes, text) {
  const element = document.createElementNS(svg.namespaceURI, name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  if (text !== undefined) element.textContent = text;
  return element;
}

// The marks of an axis from 0 to a round number that is not below `most`.
function linear(most) {
  const unit = 10 ** Math.floor(Math.log10(Math.max(most, 0.001)));
  const top = [1, 2, 5, 10].map((step) => step * unit).find((value) => value >= most * 0.999);
  return { marks: [0, top / 2, top], place: (value) => value / top };
}

// The same by powers of ten, for what is a hundred times more at its worst than usually.
function logarithmic(least, most) {
  const low = Math.floor(Math.log10(Math.max(least, 0.01)));
  const high = Math.max(low + 1, Math.ceil(Math.log10(Math.max(most, 0.01)) - 0.001));
  const marks = Array.from({ length: high - low + 1 }, (_, at) => 10 ** (low + at));
  return { marks, place: (value) => Math.max(0, (Math.log10(Math.max(value, 0.001)) - low) / (high - low)) };
}

const clock = (ms) => new Date(ms).toLocaleTimeString([], { hour: "2-digit", minute: "2-digit", hour12: false });

// The times to be written below: round ones, with room for each.
function times(from, to, width) {
  const steps = [1, 2, 5, 10, 15, 30, 60, 120].map((minutes) => minutes * 60000);
  const step = steps.find((ms) => ((to - from) / ms) * 64 <= width) ?? steps.at(-1);
  const found = [];
  for (let at = Math.ceil(from / step) * step; at <= to; at += step) found.push(at);
  return found;
}

// `lines`: a function from a point to its value, or to null where there is none, for each class of page.css.
function draw(svg, points, { lines, show, by = "amount" }) {
  const { width, height } = svg.getBoundingClientRect();
  if (width < 100 || points.length === 0) return;
  const values = points.flatMap((point) => Object.values(lines).map((of) => of(point))).filter((value) => value !== null);
  const axis = by === "time" ? logarithmic(Math.min(...values, 1), Math.max(...values, 1)) : linear(Math.max(...values, 0));
  const to = points.at(-1).unix_ms;
  const from = Math.min(points[0].unix_ms - points[0].over_ms, to - 600000);
  const x = (ms) => EDGE.left + ((ms - from) / (to - from)) * (width - EDGE.left - EDGE.right);
  const y = (value) => height - EDGE.bottom - Math.min(1, axis.place(value)) * (height - EDGE.top - EDGE.bottom);
  const parts = axis.marks.flatMap((mark) => [
    shape(svg, "line", { class: "grid", x1: EDGE.left, x2: width - EDGE.right, y1: y(mark), y2: y(mark) }),
    shape(svg, "text", { x: EDGE.left - 6, y: y(mark) + 4, "text-anchor": "end" }, show(mark)),
  ]);
  parts.push(...times(from, to, width - EDGE.left - EDGE.right).map((at) =>
    shape(svg, "text", { x: Math.min(x(at), width - 20), y: height - 4, "text-anchor": "middle" }, clock(at))));
  for (const [kind, of] of Object.entries(lines)) {
    let path = "";
    let drawn = false;
    for (const point of points) {
      const value = of(point);
      // The second command makes a dot of a point that has no neighbours.
      if (value !== null) path += `${drawn ? "L" : "M"}${x(point.unix_ms).toFixed(1)} ${y(value).toFixed(1)}${drawn ? "" : "h0"}`;
      drawn = value !== null;
    }
    parts.push(shape(svg, "path", { class: kind, d: path }));
  }
  svg.replaceChildren(...parts);
}
