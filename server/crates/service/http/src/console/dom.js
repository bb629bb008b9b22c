// Builds elements. Strings always become text nodes, so no key or client name is ever read as markup.

/** @typedef {Node | string} Child */

/** The end of a name that is always shown. */
const END_CHARACTERS = 10;

/**
 * @param {string} tag
 * @param {string} className
 * @param {...Child} children
 */
export function html(tag, className, ...children) {
  const element = document.createElement(tag);
  if (className) element.className = className;
  element.append(...children);
  return element;
}

/**
 * @param {string} tag
 * @param {Record<string, string | number>} attributes
 * @param {...Child} children
 */
export function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  element.append(...children);
  return element;
}

/**
 * @param {string} url
 * @param {string} text
 */
export function link(url, text) {
  const element = html("a", "", text);
  element.setAttribute("href", url);
  return element;
}

/**
 * A row of a table. A narrow screen shows each cell's label instead of the table's head.
 * @param {string[]} labels
 * @param {Child[][]} cells the children of each
 */
export function labelledRow(labels, cells) {
  const labelled = cells.map((children, index) => {
    const cell = html("td", "", ...children);
    cell.dataset.label = labels[index];
    return cell;
  });
  return html("tr", "", ...labelled);
}

/**
 * The name of a key on one line. If it lacks room, its middle is hidden, because long names often differ only at their end.
 * @param {string} name
 */
export function keyName(name) {
  const characters = [...(name || '""')];
  const start = html("span", "", characters.slice(0, -END_CHARACTERS).join(""));
  const element = html("code", "key", start, html("span", "", characters.slice(-END_CHARACTERS).join("")));
  element.title = name;
  return element;
}

/** @param {string} id */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`the page has no element #${id}`);
  return element;
}

/**
 * Sets an element's children. Those that have not changed stay, and with them the user's selection.
 * @param {string} id
 * @param {Child[]} children
 */
export function fill(id, children) {
  const parent = byId(id);
  children.forEach((child, index) => {
    const node = typeof child === "string" ? document.createTextNode(child) : child;
    const old = parent.childNodes[index];
    if (!old) parent.append(node);
    else if (!old.isEqualNode(node)) old.replaceWith(node);
  });
  while (parent.childNodes.length > children.length) parent.lastChild?.remove();
}

/**
 * A dot in a node's or a series' colour, followed by a label.
 * @param {string} colour a class that sets `--colour`
 * @param {...Child} label
 */
export function swatch(colour, ...label) {
  return html("span", `swatch ${colour}`, ...label);
}

/**
 * @param {number} share from 0 to 1
 * @param {string} colour
 */
export function bar(share, colour) {
  const filled = html("span", "");
  filled.style.width = `${(100 * share).toFixed(1)}%`;
  return html("span", `bar ${colour}`, filled);
}
