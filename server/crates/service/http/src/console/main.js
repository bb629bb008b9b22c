// Polls the node and redraws the page.

import { drawCharts, record, recordGap, recordHistory } from "./charts.js";
import { drawDatabases, drawPrefixes } from "./databases.js";
import { time } from "./format.js";
import { drawHealth, drawNoConnection } from "./health.js";
import { drawLocks } from "./locks.js";
import { describe, forgetActivities, nextPoints } from "./model.js";
import { drawPanels } from "./panels.js";
import { drawRing } from "./ring.js";
import { drawNoTop, drawTop } from "./top.js";
import { drawTotals } from "./totals.js";

/** @import {Overview} from "./model.js" */

const INTERVAL_MS = 1000;
const TOP_PAUSE_MS = 2000;
const PREFIXES_PAUSE_MS = 5000;
const LOCKS_PAUSE_MS = 3000;
const TIMEOUT_MS = 5000;
/** A longer time between two answers is a gap in the history. Browsers also pause a page that is hidden. */
const GAP_MS = 4000;

/** @type {{overview: Overview, atMs: number} | undefined} */
let last;
/** @type {import("./databases.js").PrefixSummary[]} */
let prefixes = [];

/** @param {string} name of a document under /api */
async function load(name) {
  // `fetch` refuses an address with a password in it. The browser sends the page's credentials anyway.
  const url = new URL(`api/${name}`, location.origin + location.pathname);
  const response = await fetch(url, { signal: AbortSignal.timeout(TIMEOUT_MS) }).catch(() => {
    throw new Error("This node does not answer. Open the console of another node to see the cluster.");
  });
  if (!response.ok) {
    throw new Error((await response.text()).trim() || `The node answered ${response.status}.`, { cause: response.status });
  }
  return response.json();
}

function interruptHistory() {
  forgetActivities();
  recordGap();
}

/** @param {Overview} overview */
function runId({ activity, me }) {
  return activity?.[me]?.run_id;
}

/** @param {Overview} overview */
function show(overview) {
  const atMs = Date.now();
  if (last && (atMs - last.atMs > GAP_MS || runId(overview) !== runId(last.overview))) interruptHistory();
  // The node may serve the same document twice, which would look like a second without requests.
  if (overview.activity && overview.built_unix_ms !== last?.overview.built_unix_ms) record(atMs, nextPoints(overview));
  last = { overview, atMs };
  const cluster = describe(overview);
  drawDatabases(overview, cluster);
  drawPrefixes(prefixes, cluster.databases);
  drawHealth(overview, cluster);
  drawTotals(overview, cluster);
  drawPanels(overview, cluster);
  drawRing(cluster);
  drawCharts(cluster);
  document.body.className = "live";
}

/** @param {unknown} error */
function showFailure(error) {
  const age = last ? ` The figures below are from ${time(last.atMs)}.` : "";
  drawNoConnection(`${error instanceof Error ? error.message : error}${age}`);
  interruptHistory();
  if (last) document.body.className = "stale";
}

async function poll() {
  const started = performance.now();
  await load("overview").then(show).catch(showFailure);
  setTimeout(poll, Math.max(0, started + INTERVAL_MS - performance.now()));
}

async function pollTop() {
  try {
    const top = await load("top");
    if (top) drawTop(top, last?.overview.status?.databases ?? []);
    else drawNoTop("Not available while this node starts.");
  } catch (error) {
    // Each refusal is written to the ACL log, so the page does not ask again.
    if (error instanceof Error && error.cause === 403) return drawNoTop("Needs the permission to run CAROUSEL TOP.");
  }
  setTimeout(pollTop, TOP_PAUSE_MS);
}

async function pollPrefixes() {
  try {
    prefixes = last?.overview.status?.databases ? ((await load("prefixes")) ?? []) : [];
  } catch (error) {
    if (error instanceof Error && error.cause === 403) return;
  }
  setTimeout(pollPrefixes, PREFIXES_PAUSE_MS);
}

async function pollLocks() {
  try {
    drawLocks(await load("locks"));
  } catch (error) {
    if (error instanceof Error && error.cause === 403) return;
  }
  setTimeout(pollLocks, LOCKS_PAUSE_MS);
}

/** Without the history, the charts start when the page opens. */
async function loadHistory() {
  recordHistory((await load("history").catch(() => null)) ?? {});
  if (last) drawCharts(describe(last.overview));
}

// The lists of keys and slots need the databases of the first overview, and the history ends at its sample.
poll().then(() => Promise.all([loadHistory(), pollTop(), pollPrefixes(), pollLocks()]));
