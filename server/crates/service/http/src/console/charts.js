// Charts of the last five minutes. The nodes give their history when the page opens, and the page extends it.

import { chosenIndex, followInput } from "./cursor.js";
import { byId, fill, html, svg, swatch } from "./dom.js";
import { UNKNOWN, bytes, compact, duration, listed, percent, time } from "./format.js";
import { NODES_LISTED_MAX, shareOfLimit, sum } from "./model.js";

/** @import {Cluster, Point, ServicePoint} from "./model.js" */

/**
 * @typedef {object} Sample
 * @property {number} atMs
 * @property {boolean} isAfterGap nothing is known of the time before it
 * @property {Map<string, number>} requests per second, by node id
 * @property {number | undefined} slowest the highest latency of a client, in ns
 * @property {number | undefined} p99 of the clients' latency. This and the next two are those of the slowest node, in ns.
 * @property {number | undefined} execution 99th percentile
 * @property {number | undefined} commit 99th percentile
 * @property {number | undefined} fullest the highest share of its limit that a node's data takes
 * @property {number | undefined} hits per second, as are the next three
 * @property {number | undefined} misses
 * @property {number | undefined} evictions
 * @property {number | undefined} errors
 *
 * @typedef {Exclude<keyof Sample, "atMs" | "isAfterGap" | "requests">} Kind A series of the charts. Its name is also the class of its colour.
 */

const WINDOW_MS = 300_000;
const HIT_RATIO_SAMPLES = 10;
/** In a large cluster, the values at the cursor name only this many nodes. */
const BUSIEST_NODES = 5;

/** The plots' view box is this wide and high, and is stretched to fit. */
const SIDE = 100;

/** @type {Sample[]} Oldest first. */
let samples = [];

/** The history was interrupted after the last sample. */
let isInGap = false;

/** @type {Cluster["sorted"]} The members when the charts were last drawn. */
let members = [];

/**
 * The highest of the values that are known.
 * @param {(number | null | undefined)[]} values
 */
function highest(values) {
  const known = values.filter((value) => typeof value === "number");
  return known.length > 0 ? Math.max(...known) : undefined;
}

/**
 * Combines the nodes' points.
 * @param {number} atMs
 * @param {Map<string, Point>} byNode
 * @returns {Sample}
 */
function sampleOf(atMs, byNode) {
  const points = [...byNode.values()];
  const services = points.flatMap(({ service }) => service ?? []);
  const total = (/** @type {(service: ServicePoint) => number} */ rate) => (services.length > 0 ? sum(services, rate) : undefined);
  return {
    atMs,
    isAfterGap: false,
    requests: new Map([...byNode].map(([id, point]) => [id, point.requests_per_s])),
    slowest: highest(services.map((service) => service.slowest_ns)),
    p99: highest(services.map((service) => service.p99_ns)),
    execution: highest(points.map((point) => point.execution_ns)),
    commit: highest(points.map((point) => point.commit_ns)),
    fullest: highest(services.map((service) => shareOfLimit(service.memory))),
    hits: total((service) => service.hits_per_s),
    misses: total((service) => service.misses_per_s),
    evictions: total((service) => service.evictions_per_s),
    errors: total((service) => service.errors_per_s),
  };
}

/**
 * @param {number} atMs
 * @param {Map<string, Point>} points by node id
 */
export function record(atMs, points) {
  const recent = samples.filter((sample) => sample.atMs > atMs - WINDOW_MS - 2000);
  samples = [...recent, { ...sampleOf(atMs, points), isAfterGap: isInGap }];
  isInGap = false;
}

/** No line or area leads from the last sample to the next. */
export function recordGap() {
  isInGap = true;
}

/**
 * Puts the nodes' own records (see usage/history.rs in carousel-control) before the page's first sample.
 * @param {Record<string, (Point & {age_ms: number})[]>} history
 */
export function recordHistory(history) {
  const nowMs = Date.now();
  const firstMs = samples[0]?.atMs ?? nowMs;
  /** @type {Sample[]} */
  const earlier = [];
  for (let atMs = firstMs - WINDOW_MS; atMs < firstMs; atMs += 1000) {
    /** @type {Map<string, Point>} */
    const byNode = new Map();
    for (const [id, points] of Object.entries(history)) {
      const endingWithin = (/** @type {number} */ spanMs) =>
        points.filter(({ age_ms }) => nowMs - age_ms >= atMs && nowMs - age_ms < atMs + spanMs);
      // A node's ticks are not exact. Of two points in one second, the slower one must be shown.
      const slowerFirst = endingWithin(1000).sort((a, b) => (b.service?.slowest_ns ?? 0) - (a.service?.slowest_ns ?? 0));
      const point = slowerFirst[0] ?? endingWithin(2000)[0];
      if (point) byNode.set(id, point);
    }
    const isAfterGap = earlier.at(-1)?.atMs !== atMs - 1000;
    if (byNode.size > 0) earlier.push({ ...sampleOf(atMs, byNode), isAfterGap });
  }
  // The page's first sample has no rates and no latency, because those need two polls.
  samples = [...earlier, ...samples.slice(earlier.length > 0 ? 1 : 0)];
}

/**
 * @param {Sample} sample
 * @param {number} share of the plot's height
 */
function position(sample, share) {
  const age = (samples.at(-1)?.atMs ?? 0) - sample.atMs;
  return `${(SIDE * (1 - age / WINDOW_MS)).toFixed(2)} ${(SIDE * (1 - share)).toFixed(2)}`;
}

/**
 * @param {string} id
 * @param {string[]} labels of the top, the middle and the bottom
 * @param {Element[]} shapes
 * @param {Element[]} legend
 * @param {(sample: Sample) => Element[]} values to show at the cursor
 */
function draw(id, labels, shapes, legend, values) {
  const chart = byId(id);
  const times = samples.map(({ atMs }) => atMs);
  followInput(chart, times, WINDOW_MS, () => draw(id, labels, shapes, legend, values));
  /** @type {Sample | undefined} */
  const sample = samples[chosenIndex(chart, times)];
  const marks = sample ? [svg("path", { class: "cursor", d: `M${position(sample, 0)}V0` })] : [];
  const side = sample && (times.at(-1) ?? 0) - sample.atMs < WINDOW_MS / 2 ? "left" : "right";
  const grid = svg("path", { class: "grid", d: `M0 0H${SIDE}M0 ${SIDE / 2}H${SIDE}M0 ${SIDE}H${SIDE}` });
  fill(id, [
    html("div", "legend", ...legend),
    html("div", "y-axis", ...labels.map((label) => html("span", "", label))),
    svg("svg", { viewBox: `0 0 ${SIDE} ${SIDE}`, preserveAspectRatio: "none", "aria-hidden": "true" }, grid, ...shapes, ...marks),
    html("div", "x-axis", ...["5 min ago", "2.5 min", "now"].map((label) => html("span", "", label))),
    ...(sample ? [html("div", `values ${side}`, html("span", "muted", time(sample.atMs)), ...values(sample), ...omissions(sample))] : []),
  ]);
}

/**
 * Names the nodes that a sample leaves out.
 * @param {Sample} sample
 */
function omissions(sample) {
  const missing = members.filter(({ id }) => !sample.requests.has(id)).map(({ address }) => address);
  return missing.length > 0 ? [html("span", "muted", `without ${listed(missing)}`)] : [];
}

/** The runs of samples between the gaps. */
function stretches() {
  const starts = samples.flatMap((sample, index) => (index === 0 || sample.isAfterGap ? [index] : []));
  return starts.map((start, index) => samples.slice(start, starts[index + 1]));
}

/** @param {Cluster} cluster */
export function drawCharts(cluster) {
  members = cluster.sorted;
  drawRequests(cluster);
  drawLatency();
  drawMemory();
  drawRates("reads", { hits: "Hits", misses: "Misses" });
  drawRates("evictions", { evictions: "Keys" });
  drawRates("errors", { errors: "Failed requests" });
  drawHitRatio();
}

/**
 * A round number for the top of a linear scale.
 * @param {number[]} values
 */
function topOfScale(values) {
  const most = Math.max(9, ...values) * 1.05;
  const magnitude = 10 ** Math.floor(Math.log10(most));
  return magnitude * ([1.2, 1.6, 2, 3, 4, 6, 8].find((step) => step * magnitude >= most) ?? 10);
}

/**
 * A line with gaps where its value is not known.
 * @param {Kind} kind
 * @param {(value: number) => number} height as a share of the plot's
 */
function line(kind, height) {
  const steps = samples.map((sample, index) => {
    const value = sample[kind];
    if (value === undefined) return "";
    const at = position(sample, height(value));
    return sample.isAfterGap || samples[index - 1]?.[kind] === undefined ? `M${at}h0` : `L${at}`;
  });
  return svg("path", { class: `line ${kind}`, d: steps.join("") });
}

/** @param {Partial<Record<Kind, string>>} names of series */
function kindsOf(names) {
  return /** @type {Kind[]} */ (Object.keys(names));
}

/**
 * The names of some series, each with its value.
 * @param {Sample | undefined} sample
 * @param {Partial<Record<Kind, string>>} names
 * @param {(value: number) => string} format
 */
function figures(sample, names, format) {
  return kindsOf(names).map((kind) => {
    const value = sample?.[kind];
    return swatch(kind, `${names[kind]} `, html("b", "", value === undefined ? UNKNOWN : format(value)));
  });
}

/**
 * Requests, stacked by node. A large cluster has one area, because its nodes could not be told apart.
 * @param {Cluster} cluster
 */
function drawRequests({ sorted }) {
  const upTo = (/** @type {Sample} */ sample, /** @type {number} */ end) =>
    sum(sorted.slice(0, end), ({ id }) => sample.requests.get(id));
  const top = topOfScale(samples.map((sample) => upTo(sample, sorted.length)));
  const edge = (/** @type {Sample[]} */ stretch, /** @type {number} */ end) => stretch.map((sample) => position(sample, upTo(sample, end) / top));
  const area = (/** @type {string} */ colour, /** @type {number} */ start, /** @type {number} */ end) => {
    const outlines = stretches().map((stretch) => `M${[...edge(stretch, end), ...edge(stretch, start).reverse()].join("L")}Z`);
    return svg("path", { class: `area ${colour}`, d: outlines.join("") });
  };
  const isLarge = sorted.length > NODES_LISTED_MAX;
  const areas = isLarge ? [area("busy", 0, sorted.length)] : sorted.map(({ colour }, index) => area(colour, index, index + 1));
  const values = (/** @type {Sample} */ sample) => {
    const rate = (/** @type {string} */ id) => sample.requests.get(id) ?? 0;
    const named = isLarge ? sorted.toSorted((a, b) => rate(b.id) - rate(a.id)).slice(0, BUSIEST_NODES) : sorted;
    return named.filter(({ id }) => sample.requests.has(id)).map(({ id, address, colour }) => swatch(colour, `${address} `, html("b", "", `${compact(rate(id))}/s`)));
  };
  draw("requests", [top, top / 2, 0].map(compact), areas, [html("span", "muted", isLarge ? "all nodes" : "by node")], values);
}

/** The clients' latency on a logarithmic scale. An outage delays one request of each client, so only the slowest shows it. */
function drawLatency() {
  const names = { slowest: "Slowest", p99: "p99" };
  const causes = { commit: "Quorum wait, p99", execution: "Execution, p99" };
  const leastNs = 10_000;
  const mostNs = Math.max(10 * leastNs, ...samples.map(({ slowest }) => slowest ?? 0));
  // An even number of decades, so that the middle line is a power of ten.
  const decades = 2 * Math.ceil(Math.log10(mostNs / leastNs) / 2);
  const lines = kindsOf(names).map((kind) => line(kind, (ns) => Math.max(0.01, Math.log10(ns / leastNs) / decades)));
  const labels = [decades, decades / 2, 0].map((exponent) => duration(leastNs * 10 ** exponent));
  const values = (/** @type {Sample} */ sample) => figures(sample, { ...names, ...causes }, duration);
  draw("latency", labels, lines, figures(samples.at(-1), names, duration), values);
  const peak = highest(samples.map(({ slowest }) => slowest));
  fill("latency-peak", [peak === undefined ? "" : `peak ${duration(peak)}`]);
}

/** The data of the fullest node against its limit. A cache is meant to be full, so the line has no colour of health. */
function drawMemory() {
  const names = { fullest: "Fullest node" };
  const limited = members.flatMap(({ activity }) => (activity?.service?.memory.bytes_max ? [activity.service.memory] : []));
  const fullest = limited.sort((a, b) => (shareOfLimit(a) ?? 0) - (shareOfLimit(b) ?? 0)).at(-1);
  const limit = html("span", "muted", fullest ? `of ${bytes(fullest.bytes_max ?? 0)}` : "maxmemory is not set");
  const legend = fullest ? [...figures(samples.at(-1), names, percent), limit] : [limit];
  const shape = line("fullest", (share) => Math.min(1, share));
  draw("memory", [1, 0.5, 0].map(percent), [shape], legend, (sample) => figures(sample, names, percent));
}

/**
 * Events per second, on a linear scale.
 * @param {string} id
 * @param {Partial<Record<Kind, string>>} names
 */
function drawRates(id, names) {
  const kinds = kindsOf(names);
  const top = topOfScale(samples.flatMap((sample) => kinds.map((kind) => sample[kind] ?? 0)));
  const lines = kinds.map((kind) => line(kind, (rate) => rate / top));
  const values = (/** @type {Sample | undefined} */ sample) => figures(sample, names, compact);
  draw(id, [top, top / 2, 0].map(compact), lines, values(samples.at(-1)), values);
}

/** The share of the recent reads that have found their key. */
function drawHitRatio() {
  const recent = samples.slice(-HIT_RATIO_SAMPLES);
  const hits = sum(recent, (sample) => sample.hits);
  const reads = hits + sum(recent, (sample) => sample.misses);
  fill("hit-ratio", [reads > 0 ? `${percent(hits / reads)} hits` : ""]);
}
