// The cluster's mode, and the table of the databases in use.

import { bar, byId, fill, html, labelledRow, swatch } from "./dom.js";
import { UNKNOWN, bytes, count, databaseNames, plural } from "./format.js";

/** @import {Cluster, Database, ModeChange, Overview, Rule, Verdict} from "./model.js" */

/** @typedef {{number: number, prefixes: {prefix: string, bytes: number}[], is_estimate: boolean}} PrefixSummary */

const PREFIXES_SHOWN = 6;

const COLUMNS = ["Database", "State", "Primary", "Copies", "Keys", "Memory", "Requests/s"];

/** @type {Record<string, Verdict>} */
const STATES = {
  served: { label: "Served", tone: "good" },
  moving: { label: "Moving", tone: "busy" },
  "changing-mode": { label: "Changing mode", tone: "busy" },
  "lacks-a-copy": { label: "Lacks a copy", tone: "warning" },
  "partly-down": { label: "Partly down", tone: "error" },
  down: { label: "Down", tone: "error" },
};

/**
 * @param {Overview} overview
 * @param {Cluster} cluster
 */
export function drawDatabases({ status, members }, cluster) {
  const { databases, areAllUnsharded } = cluster;
  const mode = status?.is_standalone ? "Standalone cluster" : "Sharded cluster";
  fill("mode", status ? [members.length > 0 ? mode : "Not in a cluster"] : []);
  byId("databases-card").hidden = databases.length === 0;
  byId("ring-card").hidden = areAllUnsharded;
  byId("cards").classList.toggle("with-databases", databases.length > 0);
  byId("cards").classList.toggle("without-ring", areAllUnsharded);
  const cardOfMoves = byId(areAllUnsharded ? "databases-card" : "ring-card");
  if (byId("moves").parentElement !== cardOfMoves) cardOfMoves.append(byId("moves"));

  const used = databases.filter(isListed);
  const busiest = Math.max(1, ...used.map((database) => database.requests_per_s ?? 0));
  fill("databases-head", used.length > 0 ? [html("tr", "", ...COLUMNS.map((name) => html("th", "", name)))] : []);
  fill(
    "databases",
    used.map((database) => row(database, cluster, busiest, status?.mode_change)),
  );
  fill("databases-empty", describeEmpty(databases.filter((database) => !isListed(database))));
}

/**
 * Whether the database has a row. Clients use database 0 by default, so it always has one.
 * @param {Database} database
 */
export function isListed({ number, is_used }) {
  return is_used || number === 0;
}

/**
 * Names the databases without a row, and their primaries.
 * @param {Database[]} empty
 */
function describeEmpty(empty) {
  if (empty.length === 0) return [];
  const primaries = [...new Set(empty.flatMap(({ nodes }) => nodes.at(0) ?? []))].sort();
  const led = primaries.map((primary) => `${primary} is the primary of ${databaseNames(empty.filter(({ nodes }) => nodes[0] === primary))}.`);
  return [[`Empty: ${databaseNames(empty)}.`, ...led].join(" ")];
}

/** @param {Database} database */
function modeOf({ slot, rule }) {
  if (rule) return "partly sharded";
  return slot === null ? "sharded" : "unsharded";
}

/** @param {Rule} rule */
function describeRule(rule) {
  return "only" in rule ? `spreads only ${rule.only.join(" ")}` : `spreads all but ${rule.except.join(" ")}`;
}

/**
 * A line for each database, with its rule and its largest prefixes.
 * @param {PrefixSummary[]} summaries
 * @param {Database[]} databases
 */
export function drawPrefixes(summaries, databases) {
  const lines = databases.flatMap(({ number, rule }) => {
    const summary = summaries.find((summary) => summary.number === number);
    const sizes = (summary?.prefixes ?? [])
      .filter((one) => one.bytes > 0)
      .slice(0, PREFIXES_SHOWN)
      .map((one) => html("span", "", one.prefix ? html("code", "", one.prefix) : "other keys", html("span", "muted", ` ${bytes(one.bytes)}`)));
    const name = html("b", "", `Database ${number}${rule ? ` ${describeRule(rule)}` : ""}`);
    const measure = html("span", "muted", summary?.is_estimate ? "(full sizes, from a sample)" : "(full sizes)");
    if (sizes.length > 0) return [html("li", "", name, ...sizes, measure)];
    return rule ? [html("li", "", name)] : [];
  });
  fill("prefixes", lines);
}

/**
 * @param {Cluster} cluster
 * @param {string | undefined} address
 */
function colourOf({ members }, address) {
  const member = members.find((member) => member.address === address);
  return member?.health.tone === "error" ? "absent" : (member?.colour ?? "everywhere");
}

/**
 * @param {Database} database
 * @param {Cluster} cluster
 * @param {number} busiest the highest rate of any database
 * @param {ModeChange | undefined} change
 */
function row(database, cluster, busiest, change) {
  const { label, tone } = STATES[database.state];
  const primary = database.nodes.at(0);
  const successor = database.moves_to.at(0) ?? primary;
  const colour = colourOf(cluster, primary);
  const handOver = successor && successor !== primary ? ["→", swatch(colourOf(cluster, successor), successor)] : [];
  const mode = cluster.areAllUnsharded ? [] : [html("span", "tag", modeOf(database))];
  const rate = database.requests_per_s;
  return labelledRow(COLUMNS, [
    [html("b", "", `Database ${database.number}`), ...mode],
    [html("span", `badge ${tone}`, label), ...(change?.databases.includes(database.number) ? progress(change) : [])],
    [html("span", "route", swatch(colour, primary ?? "all nodes"), ...handOver)],
    [copies(database, cluster)],
    [database.keys === null ? UNKNOWN : count(database.keys)],
    [database.bytes === null ? UNKNOWN : bytes(database.bytes)],
    [rate === null ? UNKNOWN : html("span", "share", bar(rate / busiest, colour), html("span", "", count(rate)))],
  ]);
}

/**
 * How far a change of mode is.
 * @param {ModeChange} change
 */
function progress({ mode, rules, bytes_done, bytes_total, obstacle }) {
  const done = bytes_total > 0 ? Math.min(1, bytes_done / bytes_total) : 0;
  const text = `${Math.floor(100 * done)} % ${rules ? "moved" : mode}${obstacle ? ", waiting" : ""}`;
  const element = html("span", "progress", bar(done, "everywhere"), html("span", "", text));
  element.title = obstacle ?? "";
  return [element];
}

/**
 * The number of current copies, and a mark for each node that has or gets one.
 * @param {Database} database
 * @param {Cluster} cluster
 */
function copies({ nodes, moves_to, copies, copies_wanted }, cluster) {
  const marks = [...new Set([...nodes, ...moves_to])].map((address) => {
    const isComing = !nodes.includes(address);
    const mark = swatch(`${colourOf(cluster, address)}${isComing ? " coming" : ""}`);
    mark.title = isComing ? `${address} gets a copy` : address;
    return mark;
  });
  const text = copies < copies_wanted ? `${copies} of ${copies_wanted}` : String(copies);
  return html("span", "copies", html("span", "", text), ...marks);
}

/**
 * What a move has yet to do, in a cluster without sharded databases.
 * @param {Database[]} databases
 */
export function describeMove(databases) {
  const moving = databases.filter((database) => database.moves_to.length > 0);
  const used = moving.filter((database) => database.is_used);
  if (used.length > 0) return `Moving ${databaseNames(used)}`;
  return moving.length > 0 ? `Moving ${plural(moving.length, "empty database")}` : "Finishing the move";
}
