// The node's judgement of the cluster (see carousel_protocol::health), and the links to the other nodes' consoles.

import { byId, fill, html, link } from "./dom.js";
import { plural } from "./format.js";

/** @import {Cluster, Finding, Overview, Severity, Verdict} from "./model.js" */

const NOTICES_OPEN = 2;
const NOTICES_MAX = 40;
const CONSOLES_MAX = 6;

/** @type {Record<Severity, Verdict["tone"]>} */
const TONES = { note: "good", activity: "busy", warning: "warning", fault: "warning", outage: "error" };

/** @param {Verdict} verdict */
function drawVerdict({ label, tone }) {
  byId("verdict").className = `badge ${tone}`;
  fill("verdict", [label]);
  document.title = `${label} · Carousel`;
}

/**
 * @param {Overview} overview
 * @param {Cluster} cluster
 */
export function drawHealth(overview, cluster) {
  const { judgement, not_ready } = overview;
  if (judgement) drawVerdict({ label: judgement.summary, tone: TONES[judgement.severity] });
  else drawVerdict({ label: not_ready ? `Not ready: ${not_ready}` : "Stopping", tone: "warning" });
  showNotices((judgement?.findings ?? []).slice(0, NOTICES_MAX).map(notice));
  // A node that is loading knows no consoles, so the last links stay.
  if (overview.status) drawConsoles(overview.status.consoles ?? {}, overview.me, cluster);
}

/** @param {string} text why the page has no new figures */
export function drawNoConnection(text) {
  drawVerdict({ label: "No connection", tone: "error" });
  const links = [...byId("consoles").childNodes].map((child) => child.cloneNode(true));
  showNotices([html("li", "error", html("p", "", text), html("p", "consoles", ...links))]);
}

/** @param {Finding} finding */
function notice({ severity, text, remedy, manual }) {
  const advice = html("p", "remedy", `${remedy} `, link(`manual/${manual}`, "Read the manual"));
  return html("li", severity === "note" ? "busy" : TONES[severity], html("p", "finding", text), advice);
}

/**
 * Shows the first notices, and folds the others away so that the figures stay in view.
 * @param {Element[]} notices
 */
function showNotices(notices) {
  const more = notices.slice(NOTICES_OPEN);
  fill("notices", notices.slice(0, NOTICES_OPEN));
  fill("more-notices", more);
  fill("more-count", [plural(more.length, "more notice")]);
  byId("more").hidden = more.length === 0;
}

/**
 * @param {Record<string, string>} urls by node id
 * @param {string} me
 * @param {Cluster} cluster
 */
function drawConsoles(urls, me, { sorted }) {
  const others = sorted.filter(({ id }) => id !== me && urls[id]).slice(0, CONSOLES_MAX);
  const links = others.map(({ id, address }) => link(urls[id], address));
  fill("consoles", links.length > 0 ? ["Other consoles:", ...links] : []);
}
