// The parts of the page that are text: moves, nodes, indexes, events and the slow log.

import { describeMove, isListed } from "./databases.js";
import { bar, byId, fill, html, labelledRow, swatch } from "./dom.js";
import { UNKNOWN, bytes, compact, count, databaseNames, duration, percent, plural, time } from "./format.js";
import { NODES_LISTED_MAX, SLOTS, shareOfLimit, size } from "./model.js";
import { receiver } from "./ring.js";

/** @import {Cluster, Member, Overview} from "./model.js" */

const FLOWS_MAX = 6;
const SLOW_MAX = 30;
/** Rows for nodes that are not healthy, in the summary of a large cluster. */
const TROUBLED_MAX = 10;

/** @type {[string, (member: Member) => number | undefined, (value: number) => string][]} */
const COLUMNS = [
  ["Keys", (member) => member.keys, count],
  ["Memory", (member) => member.activity?.memory_bytes, bytes],
  ["Of limit", (member) => shareOfLimit(member.activity?.service?.memory), percent],
  ["Data limit", (member) => member.activity?.service?.memory.bytes_max ?? undefined, bytes],
  ["CPU", (member) => member.cores, percent],
  ["Disk used", (member) => member.activity?.resources?.disk_used ?? undefined, percent],
  ["Disk sync", (member) => member.syncUs, (us) => duration(1000 * us)],
  ["Requests/s", (member) => member.activity?.requests_per_s, count],
  ["Clients", (member) => member.activity?.clients, count],
  ["Replica lag", (member) => member.lagMs, (ms) => `${count(ms)} ms`],
];

const INDEX_COLUMNS = ["Index", "Database", "Documents", "Failed", "Pending", "Memory"];

/**
 * @param {Overview} overview
 * @param {Cluster} cluster
 */
export function drawPanels(overview, cluster) {
  const { status } = overview;
  fill("source", [`seen from ${overview.address} · version ${overview.version}`]);
  const copies = Math.min(status?.replicas ?? 0, cluster.members.length);
  const quorums = status && copies > 1 ? `${copies} copies each; a write needs ${Math.min(status.write_quorum, copies)}` : "";
  fill("quorums", [quorums]);
  fill("database-quorums", [cluster.areAllUnsharded ? quorums : ""]);
  drawMoves(overview, cluster);
  drawNodes(cluster);
  drawIndexes(overview);
  drawEvents(overview);
  drawSlowLog(cluster);
}

/** @param {Overview} overview */
function drawIndexes({ indexes }) {
  byId("indexes-card").toggleAttribute("hidden", indexes.length === 0);
  const rows = indexes.map((index) => {
    const counts = [index.database, index.documents, index.failures, index.pending].map(count);
    return labelledRow(INDEX_COLUMNS, [index.name, ...counts, bytes(index.bytes)].map((text) => [text]));
  });
  fill("indexes-head", [html("tr", "", ...INDEX_COLUMNS.map((name) => html("th", "", name)))]);
  fill("indexes", rows);
}

/** @param {{bytes_per_second: number, limited_by: string, parked_requests: number, parked_ms: number}} pace */
function paceRow(pace) {
  const speed = `${bytes(pace.bytes_per_second)}/s, limited by ${pace.limited_by}`;
  const parked = `${plural(pace.parked_requests, "request")} parked, ${count(pace.parked_ms)} ms in total`;
  return html("p", "row", html("span", "", speed), html("span", "muted", parked));
}

/**
 * @param {Overview} overview
 * @param {Cluster} cluster
 */
function drawMoves({ status }, { members, ranges, databases, areAllUnsharded }) {
  const progress = status?.rebalance;
  if (!progress) {
    const text = status?.mode_change ? "A change of mode is moving keys between slots." : "No slots are moving.";
    return fill("moves", areAllUnsharded ? [] : [html("p", "muted", text)]);
  }
  /** @type {Map<string, {from: Member, to: Member, slots: number}>} */
  const flows = new Map();
  // The table of databases shows where those go.
  for (const range of areAllUnsharded ? [] : ranges) {
    const [from, to] = [members[range.nodes[0]], members[receiver(range) ?? -1]];
    if (!to) continue;
    const key = from.id + to.id;
    flows.set(key, { from, to, slots: (flows.get(key)?.slots ?? 0) + size(range) });
  }
  const largest = [...flows.values()].sort((a, b) => b.slots - a.slots).slice(0, FLOWS_MAX);
  const rows = largest
    .sort((a, b) => a.from.address.localeCompare(b.from.address))
    .map(({ from, to, slots }) => {
      const route = html("span", "route", swatch(from.colour, from.address), "→", swatch(to.colour, to.address));
      return html("p", "row", route, html("span", "muted", `${count(slots)} left`));
    });
  const done = `Moved ${count(progress.slots_done)} of ${plural(progress.slots_total, "slot")}`;
  const sent = `${compact(progress.keys_sent)} keys, ${bytes(progress.bytes_sent)}`;
  fill("moves", [
    html("p", "row", html("b", "", areAllUnsharded ? describeMove(databases) : done), html("span", "muted", areAllUnsharded ? `${sent} sent` : sent)),
    // A share of the slots says nothing about how much of a database has moved.
    ...(areAllUnsharded ? [] : [bar(progress.slots_done / Math.max(1, progress.slots_total), "busy")]),
    ...(status.move_pace ? [paceRow(status.move_pace)] : []),
    ...rows,
    ...(flows.size > FLOWS_MAX ? [html("p", "muted", `and ${flows.size - FLOWS_MAX} more`)] : []),
  ]);
}

/**
 * The rows of a large cluster: the nodes that are not healthy, the config leader, the busiest node and the fullest.
 * @param {Member[]} sorted
 */
function notable(sorted) {
  const most = (/** @type {(member: Member) => number | undefined} */ value) =>
    sorted.reduce((best, member) => ((value(member) ?? 0) > (value(best) ?? 0) ? member : best));
  const troubled = sorted.filter(({ health }) => health.tone !== "good");
  // The zones above the table count the nodes that are down, so those come last.
  troubled.sort((a, b) => Number(a.health.tone === "error") - Number(b.health.tone === "error"));
  const extremes = [most(({ activity }) => activity?.requests_per_s), most(({ activity }) => activity?.memory_bytes)];
  return [...new Set([...troubled.slice(0, TROUBLED_MAX), ...sorted.filter(({ isLeader }) => isLeader), ...extremes])];
}

/**
 * For each zone, how many nodes have each health.
 * @param {Member[]} members
 */
function zoneBadges(members) {
  return [...new Set(members.map(({ zone }) => zone))].sort().flatMap((zone) => {
    const healths = members.filter((member) => member.zone === zone).map(({ health }) => health);
    const tones = new Map(healths.map(({ label, tone }) => [label, tone]));
    return [...tones].map(([label, tone]) => {
      const nodes = healths.filter((health) => health.label === label).length;
      return html("span", `badge ${tone}`, `${zone && `${zone}: `}${count(nodes)} ${label.toLowerCase()}`);
    });
  });
}

/** @param {Cluster} cluster */
function drawNodes(cluster) {
  const { sorted, databases, areAllUnsharded } = cluster;
  const isLarge = sorted.length > NODES_LISTED_MAX;
  const choice = byId("all-nodes");
  choice.hidden = !isLarge;
  choice.onchange = () => drawNodes(cluster);
  const isSummary = isLarge && !choice.querySelector(":checked");
  const shown = isSummary ? notable(sorted) : sorted;
  fill("zones", isLarge ? zoneBadges(sorted) : []);
  fill("nodes-shown", [isSummary ? `${shown.length} of ${sorted.length}: in trouble, config leader, busiest, fullest` : ""]);
  const names = ["Node", "Health", areAllUnsharded ? "Primary of" : "Primary slots", ...COLUMNS.map(([name]) => name)];
  fill("nodes-head", [html("tr", "", ...names.map((name) => html("th", "", name)))]);
  const most = Math.min(SLOTS, Math.max(1, ...sorted.map(({ primaries }) => primaries)));
  const rows = shown.map((member) => {
    const { colour, health, primaries } = member;
    const tags = [member.zone, member.isLeader ? "config leader" : ""].filter(Boolean);
    const led = databases.filter((database) => isListed(database) && database.nodes[0] === member.address);
    const ledNames = led.length > 0 ? databaseNames(led) : html("span", "muted", "none in use");
    const name = swatch(colour, html("b", "", member.address));
    name.title = member.id;
    return labelledRow(names, [
      [name, ...tags.map((tag) => html("span", "tag", tag))],
      [html("span", `badge ${health.tone}`, health.label)],
      [areAllUnsharded ? ledNames : html("span", "share", html("span", "", count(primaries)), bar(primaries / most, colour))],
      ...COLUMNS.map(([, valueOf, format]) => {
        const value = valueOf(member);
        return [value === undefined ? UNKNOWN : format(value)];
      }),
    ]);
  });
  fill("nodes", rows);
}

/** @param {Overview} overview */
function drawEvents({ events }) {
  const rows = events.map(({ unix_ms, level, text }) => {
    const short = text.replace(/\b([0-9a-f]{8})[0-9a-f]{32}\b/g, "$1");
    return html("li", level, html("time", "", time(unix_ms)), html("span", "", short));
  });
  fill("events", rows.length > 0 ? rows : [html("li", "muted", "No events since this node started.")]);
}

/** @param {Cluster} cluster */
function drawSlowLog({ sorted }) {
  const entries = sorted.flatMap((member) => (member.activity?.slow ?? []).map((entry) => ({ member, ...entry })));
  const rows = entries
    .sort((a, b) => b.unix_s - a.unix_s)
    .slice(0, SLOW_MAX)
    .map(({ member, unix_s, micros, command, client_address, client_name }) => {
      const client = client_name ? `${client_name} (${client_address})` : client_address;
      const origin = html("small", "muted", swatch(member.colour, member.address), client && ` from ${client}`);
      const what = html("span", "", html("code", "", command), origin);
      what.title = command;
      return html("li", "", html("time", "", time(unix_s * 1000)), what, html("b", "", duration(micros * 1000)));
    });
  fill("slow", rows.length > 0 ? rows : [html("li", "muted", "No slow commands.")]);
}
