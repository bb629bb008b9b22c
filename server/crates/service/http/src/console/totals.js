// The totals of the cluster, and what its settings give: durability, compression, local reads and backups.

import { fill, html } from "./dom.js";
import { ago, bytes, compact, listed, percent } from "./format.js";
import { sum } from "./model.js";

/** @import {Cluster, Member, Overview, Status} from "./model.js" */

/** @param {Record<string, string | undefined>} values by their names */
function definitions(values) {
  const known = Object.entries(values).flatMap(([name, value]) => (value ? [{ name, value }] : []));
  return known.map(({ name, value }) => html("div", "", html("dt", "", name), html("dd", "", value)));
}

/**
 * @param {Overview} overview
 * @param {Cluster} cluster
 */
export function drawTotals({ status }, { members, sorted }) {
  const up = members.filter(({ health }) => health.tone !== "error").length;
  const totals = {
    "Nodes up": `${up} of ${members.length}`,
    "Requests/s": compact(sum(members, ({ activity }) => activity?.requests_per_s)),
    Keys: compact(sum(members, ({ keys }) => keys)),
    Memory: bytes(sum(members, ({ activity }) => activity?.memory_bytes)),
  };
  fill("totals", definitions(totals));
  const missing = sorted.filter(({ activity, keys }) => !activity || keys === undefined).map(({ address }) => address);
  fill("uncounted", missing.length > 0 ? [`The totals and charts leave out ${listed(missing)}, which did not answer.`] : []);
  fill("promises", status ? definitions(promises(status, members)) : []);
}

/**
 * @param {Status} status
 * @param {Member[]} members
 */
function promises(status, members) {
  return {
    Durability: status.durability?.text ?? "not known",
    Compression: compression(members),
    "Local reads": localReads(status),
    "Last backup": status.last_backup ? ago(status.last_backup.age_ms) : "none that the nodes know of",
    Archive: status.last_archived && `current until ${ago(status.last_archived.age_ms)}`,
  };
}

/**
 * Both sizes of all copies. A node without compressed values has only one size.
 * @param {Member[]} members
 */
function compression(members) {
  const services = members.flatMap(({ activity }) => activity?.service ?? []);
  if (services.every(({ full_bytes }) => full_bytes === null)) return "no value is compressed";
  const held = sum(services, ({ memory }) => memory.bytes);
  const full = sum(services, ({ memory, full_bytes }) => full_bytes ?? memory.bytes);
  return `saves ${bytes(Math.max(0, full - held))}: all copies take ${bytes(held)} instead of ${bytes(full)}`;
}

/** @param {Status} status */
function localReads({ local_reads }) {
  const nodes = Object.values(local_reads ?? {});
  if (nodes.length === 0) return "off";
  const local = sum(nodes, (node) => node.local);
  const all = local + sum(nodes, (node) => node.via_primary);
  if (all === 0) return "on; no replica has had a strong read yet";
  return `${percent(local / all)} of the strong reads at replicas, since their start`;
}
