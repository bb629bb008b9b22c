// Polls the node and redraws the page.

import { drawLatency, drawRequests, record } from "./charts.js";
import { html } from "./dom.js";
import { time } from "./format.js";
import { describe, percentile99 } from "./model.js";
import { drawPanels, drawVerdict, showNotices } from "./panels.js";
import { drawRing } from "./ring.js";

/** @import {Overview} from "./model.js" */

const INTERVAL_MS = 1000;
const TIMEOUT_MS = 5000;

/** @type {{overview: Overview, atMs: number} | undefined} */
let last;

/** @returns {Promise<Overview>} */
async function load() {
  // `fetch` refuses an address with a password in it. The browser sends the page's credentials anyway.
  const url = new URL("api/overview", location.origin + location.pathname);
  const response = await fetch(url, { signal: AbortSignal.timeout(TIMEOUT_MS) }).catch(() => {
    throw new Error("This node does not answer. Open the console of another node to see the cluster.");
  });
  if (!response.ok) throw new Error((await response.text()).trim() || `The node answered ${response.status}.`);
  return response.json();
}

/** @param {Overview} overview */
function show(overview) {
  const atMs = Date.now();
  const activities = Object.entries(overview.activity ?? {});
  // The node may serve the same document twice, which would look like a second without requests.
  if (overview.built_unix_ms !== last?.overview.built_unix_ms) {
    record({
      atMs,
      requests: new Map(activities.map(([id, activity]) => [id, activity.requests_per_s])),
      execution: percentile99(last?.overview, overview, "execution"),
      commit: percentile99(last?.overview, overview, "commit"),
    });
  }
  last = { overview, atMs };
  const cluster = describe(overview);
  drawPanels(overview, cluster);
  drawRing(cluster);
  drawRequests(cluster);
  drawLatency();
  document.body.className = "live";
}

/** @param {unknown} error */
function showFailure(error) {
  const age = last ? ` The figures below are from ${time(last.atMs)}.` : "";
  drawVerdict({ label: "No connection", tone: "error" });
  showNotices([html("li", "error", `${error instanceof Error ? error.message : error}${age}`)]);
  if (last) document.body.className = "stale";
}

async function poll() {
  const started = performance.now();
  await load().then(show).catch(showFailure);
  setTimeout(poll, Math.max(0, started + INTERVAL_MS - performance.now()));
}

poll();
