// A minimal virtual DOM. Strings always become text nodes, so no name can inject markup. Only differences are
// written, so focus, selections and open <details> survive an update.

/** @import { Child, Props, VNode } from "./types.js" */

const SVG = "http://www.w3.org/2000/svg";
const TEXT = "#text";

/**
 * Describes an element. `key` identifies it among its siblings, and `on…` are event handlers.
 * @param {string} tag
 * @param {Props} [props]
 * @param {Child[]} children
 * @returns {VNode}
 */
export function h(tag, props = {}, ...children) {
  return { tag, props, children: flatten(children) };
}

/**
 * An omitted child leaves an empty text behind, so that its siblings keep their positions.
 * @param {Child} child
 * @param {VNode[]} [nodes] the list to append to
 */
function flatten(child, nodes = []) {
  if (Array.isArray(child)) for (const each of child) flatten(each, nodes);
  else if (child && typeof child === "object") nodes.push(child);
  else nodes.push({ tag: TEXT, props: {}, children: [], text: child === false ? "" : String(child ?? "") });
  return nodes;
}

/** @type {() => void} */
let draw = () => {};
let isScheduled = false;

/**
 * Keeps the content of `root` equal to the result of `view`.
 * @param {Element} root
 * @param {() => Child} view
 */
export function mount(root, view) {
  /** @type {VNode[]} */
  let shown = [];
  draw = () => {
    const next = flatten(view());
    patchChildren(root, shown, next);
    shown = next;
  };
  draw();
}

/** Draws the view again, once for all calls of the current task. */
export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  queueMicrotask(() => {
    isScheduled = false;
    draw();
  });
}

/**
 * @param {Element} parent
 * @param {VNode[]} before
 * @param {VNode[]} after
 */
function patchChildren(parent, before, after) {
  if (before.length === 0) {
    for (const child of after) parent.appendChild(patch(parent, undefined, child));
  } else if (before.length === after.length && after.every((child, index) => isSame(before[index], child))) {
    for (const [index, child] of after.entries()) patch(parent, before[index], child);
  } else {
    rearrange(parent, before, after);
  }
}

/**
 * @param {VNode | undefined} old
 * @param {VNode} next
 */
function isSame(old, next) {
  return old?.tag === next.tag && old.props.key === next.props.key;
}

/**
 * The slow path of `patchChildren`, for children that come, go or move.
 * @param {Element} parent
 * @param {VNode[]} before
 * @param {VNode[]} after
 */
function rearrange(parent, before, after) {
  const unused = new Map(identify(before));
  const nodes = identify(after).map(([id, child]) => {
    const old = unused.get(id);
    unused.delete(id);
    return patch(parent, old, child);
  });
  for (const old of unused.values()) old.node?.remove();
  const focused = document.activeElement;
  let next = parent.firstChild;
  for (const node of nodes) {
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
  // Moving an element takes its focus away.
  if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true });
}

/**
 * Gives each child an identity that is unique among its siblings: its key, or its position among those without one.
 * @param {VNode[]} children
 * @returns {[string, VNode][]}
 */
function identify(children) {
  /** @type {Map<unknown, number>} */
  const seen = new Map();
  return children.map((child) => {
    const count = seen.get(child.props.key) ?? 0;
    seen.set(child.props.key, count + 1);
    return [`${child.tag} ${count} ${child.props.key}`, child];
  });
}

/**
 * @param {Element} parent
 * @param {VNode | undefined} old
 * @param {VNode} next
 */
function patch(parent, old, next) {
  const node = old?.node ?? create(parent, next.tag);
  next.node = node;
  if (node instanceof Text) {
    if (old?.text !== next.text) node.data = next.text ?? "";
    return node;
  }
  for (const name in old?.props) {
    if (!(name in next.props)) setProp(node, name, null);
  }
  for (const name in next.props) {
    if (old?.props[name] !== next.props[name]) setProp(node, name, next.props[name]);
  }
  patchChildren(node, old?.children ?? [], next.children);
  return node;
}

/**
 * @param {Element} parent
 * @param {string} tag
 */
function create(parent, tag) {
  if (tag === TEXT) return new Text();
  return tag === "svg" || parent.namespaceURI === SVG
    ? document.createElementNS(SVG, tag)
    : document.createElement(tag);
}

/**
 * @param {Element} element
 * @param {string} name
 * @param {Props[string]} value
 */
function setProp(element, name, value) {
  if (name === "key") return;
  if (name.startsWith("on") || name === "value") Reflect.set(element, name, value);
  else if (value === false || value === null || value === undefined) element.removeAttribute(name);
  else element.setAttribute(name, value === true ? "" : String(value));
}
