// Creates and changes elements. All values from outside get into the page through these functions, as
// text and never as markup.

const SVG = "http://www.w3.org/2000/svg";

/** An element with attributes and children; a string among the children becomes a text node. */
export function el(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/** The same for an element of SVG. */
export function svg(tag, attributes = {}, ...children) {
  return fill(document.createElementNS(SVG, tag), attributes, children);
}

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    element.setAttribute(name, value);
  }
  element.append(...children);
  return element;
}

/** The element of the page with this id. */
export const byId = (id) => document.getElementById(id);

/** Sets an element's text. An equal text is not set again, so that a selection in it stays. */
export function setText(element, text) {
  const words = String(text);
  if (element.textContent !== words) {
    element.textContent = words;
  }
}

/** Like `setText`, for a sentence that has commands in backticks. */
export function setSentence(element, text) {
  const parts = text.split(/`([^`]+)`/);
  if (element.textContent !== parts.join("")) {
    element.replaceChildren(...parts.map((part, at) => (at % 2 === 1 ? el("code", {}, part) : part)));
  }
}

/** Sets an attribute, or removes it if the value is null. */
export function setAttribute(element, name, value) {
  if (value === null) {
    element.removeAttribute(name);
  } else if (element.getAttribute(name) !== String(value)) {
    element.setAttribute(name, value);
  }
}

/** Shows an element or hides it. */
export function show(element, isShown) {
  element.hidden = !isShown;
}

/**
 * Shows `items` as the children of `parent`. `make(item)` is called once for each new item and returns
 * `{element, update}`. Later the element is updated, so that focus and selection stay.
 */
export function syncChildren(parent, items, keyOf, make) {
  const known = (parent.viewsByKey ??= new Map());
  const kept = new Set();
  const focused = parent.contains(document.activeElement) ? document.activeElement : null;
  let at = parent.firstChild;
  for (const item of items) {
    const key = keyOf(item);
    let view = known.get(key);
    if (!view) {
      view = make(item);
      known.set(key, view);
    }
    kept.add(key);
    view.update(item);
    if (view.element === at) {
      at = at.nextSibling;
    } else {
      parent.insertBefore(view.element, at);
    }
  }
  for (const [key, view] of known) {
    if (!kept.has(key)) {
      view.element.remove();
      known.delete(key);
    }
  }
  // An element loses the focus when it is moved or removed.
  if (focused !== null && document.activeElement === document.body) {
    focusOn(focused.isConnected ? focused : parent);
  }
}

/** Gives any element the focus, without scrolling. */
export function focusOn(element) {
  if (element.tabIndex < 0) {
    element.tabIndex = -1; // without the attribute, a plain element refuses the focus
  }
  element.focus({ preventScroll: true });
}

const MARKS = {
  good: ["M8 1.5a6.5 6.5 0 1 0 0 13a6.5 6.5 0 0 0 0-13z", "M5 8.2l2.2 2.2L11.2 6"],
  warning: ["M8 1.5L15 14.3H1z", "M8 6v4M8 11.9v.2"],
  bad: [
    "M5.3 1.5h5.4l3.8 3.8v5.4l-3.8 3.8H5.3L1.5 10.7V5.3z",
    "M5.6 5.6l4.8 4.8M10.4 5.6l-4.8 4.8",
  ],
  unknown: ["M8 1.5L14.5 8L8 14.5L1.5 8z", "M6 8h4"],
};

/** An icon that shows a level by shape and colour; `setMark` sets the level. */
export function mark() {
  const shape = svg("path", { class: "shape" });
  const sign = svg("path", { class: "sign" });
  return svg("svg", { class: "mark", viewBox: "0 0 16 16", "aria-hidden": "true" }, shape, sign);
}

/** Sets the level: good, warning, bad or unknown. */
export function setMark(element, level) {
  const [shape, sign] = MARKS[level];
  setAttribute(element, "data-level", level);
  setAttribute(element.firstChild, "d", shape);
  setAttribute(element.lastChild, "d", sign);
}
