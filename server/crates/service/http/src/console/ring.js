// The ring: slots run clockwise from the top. The wide band shows their primaries, and the bands inside it their replicas.

import { byId, fill, svg } from "./dom.js";
import { count } from "./format.js";
import { SLOTS } from "./model.js";

/** @import {Cluster, Range} from "./model.js" */
/** @typedef {{first: number, last: number}} Span */

/** Radii of the bands' centre lines, in the units of the view box. */
const PRIMARY = 140;
const TARGET = 167;
const REPLICAS = [115, 106, 97, 88];
const LABELS = 186;

/** Slots left out at each end of a long arc, to separate it from its neighbours. */
const GAP = 12;

/** @type {Cluster | undefined} */
let shown;
/** @type {number | undefined} */
let pointedAt;

/**
 * @param {number} slot
 * @param {number} radius
 */
function point(slot, radius) {
  const angle = (2 * Math.PI * slot) / SLOTS;
  return { x: (radius * Math.sin(angle)).toFixed(2), y: (-radius * Math.cos(angle)).toFixed(2) };
}

/**
 * One path for all spans. Each is drawn in two halves, because an SVG arc cannot be a full circle.
 * @param {Span[]} spans
 * @param {number} radius
 * @param {string} className
 */
function arcs(spans, radius, className) {
  const parts = merged(spans).map(({ first, last }) => {
    const gap = last - first > 8 * GAP && last - first < SLOTS - 1 ? GAP : 0;
    const [from, to] = [first + gap, last + 1 - gap];
    const [a, b, c] = [point(from, radius), point((from + to) / 2, radius), point(to, radius)];
    const arc = `A${radius} ${radius} 0 0 1`;
    return `M${a.x} ${a.y}${arc} ${b.x} ${b.y}${arc} ${c.x} ${c.y}`;
  });
  return svg("path", { d: parts.join(""), class: className });
}

/**
 * Joins the spans that touch.
 * @param {Span[]} spans in order
 */
function merged(spans) {
  /** @type {Span[]} */
  const joined = [];
  for (const { first, last } of spans) {
    const previous = joined.at(-1);
    if (previous?.last === first - 1) previous.last = last;
    else joined.push({ first, last });
  }
  return joined;
}

/**
 * One path per node.
 * @param {Cluster} cluster
 * @param {number} radius
 * @param {string} className
 * @param {(range: Range) => number | undefined} nodeOf
 */
function band(cluster, radius, className, nodeOf) {
  /** @type {Span[][]} */
  const spans = cluster.members.map(() => []);
  for (const range of cluster.ranges) spans[nodeOf(range) ?? -1]?.push(range);
  return cluster.members.flatMap(({ colour, health }, node) => {
    const classes = `${className} ${colour}${health.tone === "error" ? " lost" : ""}`;
    return spans[node].length > 0 ? [arcs(spans[node], radius, classes)] : [];
  });
}

/**
 * The node that gets the range's slots: their new primary, or else a new replica.
 * @param {Range} range
 */
export function receiver({ nodes, target }) {
  return target[0] === nodes[0] ? target.find((node) => !nodes.includes(node)) : target[0];
}

/** @param {Cluster} cluster */
export function drawRing(cluster) {
  shown = cluster;
  const labels = [0, 1, 2, 3].map((quarter) => {
    const slot = (quarter * SLOTS) / 4;
    const { x, y } = point(slot, LABELS);
    const turn = [0, 90, 0, -90][quarter];
    return svg("text", { class: "tick", transform: `translate(${x} ${y}) rotate(${turn})` }, String(slot));
  });
  const isWhole = cluster.slotsDown === 0;
  fill("ring", [
    ...band(cluster, PRIMARY, "primary", (range) => range.nodes[0]),
    ...REPLICAS.flatMap((radius, index) => band(cluster, radius, "replica", (range) => range.nodes[index + 1])),
    ...band(cluster, TARGET, "target", receiver),
    ...(isWhole ? [] : ["blank", "down"].map((className) => arcs(cluster.down, PRIMARY, className))),
    ...labels,
    svg("text", { class: isWhole ? "figure" : "figure error", y: -8 }, count(isWhole ? SLOTS : cluster.slotsDown)),
    svg("text", { class: "unit", y: 22 }, isWhole ? "slots served" : "slots down"),
  ]);
  drawCaption();
}

function drawCaption() {
  const slot = pointedAt ?? -1;
  const range = shown?.ranges.find(({ first, last }) => first <= slot && slot <= last);
  if (!range) {
    const moving = shown?.ranges.some(({ target }) => target.length > 0) ? " Outside: where slots are moving." : "";
    const replicas = shown?.ranges.some(({ nodes }) => nodes.length > 1) ? " Inside: replicas." : "";
    return fill("ring-caption", [`Wide band: primaries.${replicas}${moving}`]);
  }
  const names = (/** @type {number[]} */ nodes) => nodes.map((node) => shown?.members[node].address).join(", ");
  const parts = [`Slots ${range.first} to ${range.last}: primary ${names(range.nodes.slice(0, 1))}`];
  if (range.nodes.length > 1) parts.push(`replicas ${names(range.nodes.slice(1))}`);
  if (range.target.length > 0) parts.push(`moving to ${names(range.target)}`);
  if (range.recovering) parts.push("failing over");
  fill("ring-caption", [parts.join("; ")]);
}

/** @param {PointerEvent} event */
function onPointer(event) {
  const box = byId("ring").getBoundingClientRect();
  const [x, y] = [event.clientX - box.left - box.width / 2, event.clientY - box.top - box.height / 2];
  const radius = (Math.hypot(x, y) * 400) / box.width;
  const turns = (Math.atan2(x, -y) / (2 * Math.PI) + 1) % 1;
  const hasLeft = event.type === "pointerleave" && event.pointerType === "mouse";
  pointedAt = !hasLeft && radius > 80 && radius < LABELS ? Math.floor(turns * SLOTS) : undefined;
  drawCaption();
}

for (const type of /** @type {const} */ (["pointermove", "pointerdown", "pointerleave"])) {
  byId("ring").addEventListener(type, onPointer);
}
