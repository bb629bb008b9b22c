// Turns the node's JSON (see ../overview.rs) into what the page shows.

export const SLOTS = 16384;

/** The page summarises a cluster with more nodes. */
export const NODES_LISTED_MAX = 30;

/** Node colours in console.css. */
const COLOURS = 10;

/** @type {Record<string, string | undefined>} A node's health, by the kind of its problem. */
const PROBLEMS = {
  "disk-full": "Disk full",
  "disk-stalled": "Disk stalled",
  "map-outdated": "Map outdated",
  "link-broken": "Link broken",
  "no-commits": "No commits",
  "files-lost": "Files lost",
  "no-log": "No log",
  repairing: "Repairing",
};

/**
 * @typedef {[endNs: number, count: number][]} Histogram
 * @typedef {{unix_s: number, micros: number, command: string, client_address: string, client_name: string}} Slow
 * @typedef {{first: number, last: number, nodes: number[], target: number[], recovering: boolean}} Range
 *
 * @typedef {object} Activity
 * @property {string} run_id
 * @property {number} requests_per_s
 * @property {number} clients
 * @property {number} keys
 * @property {number} memory_bytes
 * @property {Histogram} execution
 * @property {Histogram} commit
 * @property {Slow[]} slow
 * @property {{cpu_s: number, clock_s: number, disk_used: number | null} | null} resources
 * @property {{latency: Histogram, counts: Counts, memory: DataMemory, full_bytes: number | null} | null} service
 *
 * @typedef {{hits: number, misses: number, evictions: number, errors: number}} Counts
 * @typedef {{bytes: number, bytes_max: number | null}} DataMemory
 *
 * @typedef {object} Point About a second of one node, as in usage/history.rs of carousel-control.
 * @property {number} requests_per_s
 * @property {number | null} execution_ns
 * @property {number | null} commit_ns
 * @property {ServicePoint | null} service
 *
 * @typedef {object} ServicePoint
 * @property {number | null} p99_ns
 * @property {number | null} slowest_ns
 * @property {number} hits_per_s
 * @property {number} misses_per_s
 * @property {number} evictions_per_s
 * @property {number} errors_per_s
 * @property {DataMemory} memory
 *
 * @typedef {object} Database
 * @property {number} number
 * @property {number | null} slot its home, if it is unsharded or partly sharded
 * @property {Rule} [rule] if it is partly sharded
 * @property {boolean} is_used
 * @property {string} state
 * @property {string[]} nodes addresses, the primary first
 * @property {string[]} moves_to
 * @property {number} copies
 * @property {number} copies_wanted
 * @property {number | null} keys
 * @property {number | null} bytes
 * @property {number | null} requests_per_s
 *
 * @typedef {{only: string[]} | {except: string[]}} Rule Which keys of a database are spread.
 *
 * @typedef {object} ModeChange The running change of mode.
 * @property {number[]} databases
 * @property {string} mode
 * @property {[number, Rule][]} [rules] of the databases that will be partly sharded
 * @property {number} bytes_done
 * @property {number} bytes_total
 * @property {string | null} obstacle
 *
 * @typedef {object} Status The reply to CAROUSEL STATUS.
 * @property {ModeChange} [mode_change]
 * @property {boolean} is_standalone
 * @property {Database[]} [databases] by number; missing if the cluster and all of them are sharded
 * @property {string | null} config_leader
 * @property {number} replicas
 * @property {number} write_quorum
 * @property {{id: string, reachable: boolean, keys: number, catching_up: boolean}[]} nodes
 * @property {{first: number, last: number, reason: string}[]} slots_down
 * @property {{slots_total: number, slots_done: number, keys_sent: number, bytes_sent: number} | null} rebalance
 * @property {{bytes_per_second: number, limited_by: string, parked_requests: number, parked_ms: number}} [move_pace]
 * @property {{id: string, ms: number, slots_out_of_sync: number}[]} replica_lag
 * @property {{node: string, kind: string, text: string}[]} problems
 * @property {string[]} failed_logs
 * @property {string[]} leaving
 * @property {string[]} [uncounted]
 * @property {{text: string}} [durability]
 * @property {Record<string, number>} [sync_us]
 * @property {Record<string, {local: number, via_primary: number}>} [local_reads]
 * @property {Record<string, string>} [consoles]
 * @property {{age_ms: number}} [last_backup]
 * @property {{age_ms: number}} [last_archived]
 *
 * @typedef {"note" | "activity" | "warning" | "fault" | "outage"} Severity
 * @typedef {{severity: Severity, text: string, remedy: string, manual: string}} Finding
 *
 * @typedef {object} Overview
 * @property {string} version
 * @property {string} me
 * @property {string} address
 * @property {number} built_unix_ms
 * @property {string | null} not_ready
 * @property {Status | null} status
 * @property {{severity: Severity, summary: string, findings: Finding[]} | null} judgement
 * @property {Record<string, Activity> | null} activity
 * @property {{id: string, address: string, zone: string, health: string}[]} members
 * @property {Range[]} ranges
 * @property {{name: string, database: number, documents: number, failures: number, pending: number, bytes: number}[]} indexes
 * @property {{unix_ms: number, level: string, text: string}[]} events
 *
 * @typedef {{label: string, tone: "good" | "busy" | "warning" | "error"}} Verdict
 *
 * @typedef {object} Member
 * @property {string} id
 * @property {string} address
 * @property {string} zone
 * @property {boolean} isLeader of the config group
 * @property {string} colour
 * @property {Verdict} health
 * @property {number} primaries
 * @property {number | undefined} keys
 * @property {number | undefined} lagMs
 * @property {number | undefined} syncUs the median time of its recent syncs
 * @property {number | undefined} cores in use
 * @property {Activity | undefined} activity
 *
 * @typedef {object} Cluster
 * @property {Member[]} members in the order that the ranges refer to
 * @property {Member[]} sorted by address
 * @property {Range[]} ranges
 * @property {{first: number, last: number}[]} down
 * @property {number} slotsDown
 * @property {Database[]} databases
 * @property {boolean} areAllUnsharded if so, numbers of slots say nothing about the keys
 */

/** @type {Map<string, string>} A node keeps its colour while the page is open. */
const colours = new Map();

/** @type {Map<string, {cpu_s: number, clock_s: number, cores: number | undefined}>} The last reading of each process. */
const processorTimes = new Map();

/** @param {Activity | undefined} activity */
function coresInUse(activity) {
  if (!activity?.resources) return undefined;
  const { cpu_s, clock_s } = activity.resources;
  const last = processorTimes.get(activity.run_id);
  if (last && clock_s <= last.clock_s) return last.cores;
  const cores = last && (cpu_s - last.cpu_s) / (clock_s - last.clock_s);
  processorTimes.set(activity.run_id, { cpu_s, clock_s, cores });
  return cores;
}

/** @param {{first: number, last: number}} range */
export function size(range) {
  return range.last - range.first + 1;
}

/**
 * @template T
 * @param {T[]} items
 * @param {(item: T) => number | undefined} value
 */
export function sum(items, value) {
  return items.reduce((total, item) => total + (value(item) ?? 0), 0);
}

/** @type {(a: {address: string}, b: {address: string}) => number} */
const byAddress = (a, b) => a.address.localeCompare(b.address, "en", { numeric: true });

/**
 * @param {Overview} overview
 * @returns {Cluster}
 */
export function describe(overview) {
  const { status } = overview;
  const isLone = overview.members.length === 0;
  const listed = isLone ? [{ id: overview.me, address: overview.address, zone: "", health: "active" }] : overview.members;
  const everything = { first: 0, last: SLOTS - 1, nodes: [0], target: [], recovering: false };
  const ranges = isLone ? [everything] : overview.ranges;
  for (const { id } of listed.toSorted(byAddress)) {
    if (!colours.has(id)) colours.set(id, `node-${colours.size % COLOURS}`);
  }
  const members = listed.map(({ id, address, zone, health }, index) => {
    const activity = overview.activity?.[id];
    const node = status?.nodes.find((node) => node.id === id);
    const isUp = node?.reachable ?? true;
    return {
      id,
      address,
      zone,
      isLeader: id === status?.config_leader,
      colour: colours.get(id) ?? "",
      health: healthOf(overview, id, health),
      primaries: sum(ranges, (range) => (range.nodes[0] === index ? size(range) : 0)),
      keys: isUp && !status?.uncounted?.includes(id) ? (node?.keys ?? activity?.keys) : undefined,
      lagMs: isUp ? status?.replica_lag.find((lag) => lag.id === id)?.ms : undefined,
      syncUs: status?.sync_us?.[id],
      cores: coresInUse(activity),
      activity,
    };
  });
  const loneDown = overview.not_ready ? [everything] : [];
  const down = isLone ? loneDown : (status?.slots_down ?? []);
  const slotsDown = sum(down, size);
  const databases = status?.databases ?? [];
  const areAllUnsharded = databases.length > 0 && databases.every(({ slot, rule }) => slot !== null && !rule);
  return { members, sorted: members.toSorted(byAddress), ranges, down, slotsDown, databases, areAllUnsharded };
}

/**
 * @param {Overview} overview
 * @param {string} id
 * @param {string} health
 * @returns {Verdict}
 */
function healthOf({ status, me, not_ready }, id, health) {
  const node = status?.nodes.find((node) => node.id === id);
  if (node && !node.reachable) return { label: "Down", tone: "error" };
  if (status?.failed_logs.includes(id)) return { label: "Log failed", tone: "warning" };
  const problem = status?.problems.find((problem) => problem.node === id);
  if (problem) return { label: PROBLEMS[problem.kind] ?? problem.kind, tone: "warning" };
  if (node?.catching_up) return { label: "Catching up", tone: "warning" };
  if (id === me && not_ready) return { label: "Not ready", tone: "warning" };
  if (status?.leaving.includes(id)) return { label: "Leaving", tone: "busy" };
  if (health === "standby") return { label: "Recovering", tone: "busy" };
  if (health === "draining") return { label: "Drained", tone: "busy" };
  return { label: "Up", tone: "good" };
}

/**
 * The share of its limit that a node's data takes. Undefined without a limit.
 * @param {DataMemory | undefined} memory
 */
export function shareOfLimit(memory) {
  return memory?.bytes_max ? memory.bytes / memory.bytes_max : undefined;
}

/** @type {Map<string, Activity>} The last answer of each node. It outlasts a poll that the node misses, so no slow request is lost. */
const lastActivities = new Map();

/** After a gap in the history. What the nodes have done meanwhile must not be drawn as one second. */
export function forgetActivities() {
  lastActivities.clear();
}

/**
 * What each node has done since its last answer, by its id.
 * @param {Overview} overview
 */
export function nextPoints(overview) {
  /** @type {Map<string, Point>} */
  const points = new Map();
  for (const [id, now] of Object.entries(overview.activity ?? {})) {
    const last = lastActivities.get(id);
    const before = last?.run_id === now.run_id ? last : now;
    lastActivities.set(id, now);
    points.set(id, {
      requests_per_s: now.requests_per_s,
      execution_ns: percentile(before.execution, now.execution, 0.99),
      commit_ns: percentile(before.commit, now.commit, 0.99),
      service: servicePoint(before, now),
    });
  }
  return points;
}

/**
 * @param {Activity} before
 * @param {Activity} now
 * @returns {ServicePoint | null}
 */
function servicePoint(before, now) {
  const first = before.service;
  const second = now.service;
  const seconds = (now.resources?.clock_s ?? 0) - (before.resources?.clock_s ?? 0);
  if (!first || !second || seconds <= 0) return null;
  const rate = (/** @type {keyof Counts} */ kind) => (second.counts[kind] - first.counts[kind]) / seconds;
  return {
    p99_ns: percentile(first.latency, second.latency, 0.99),
    slowest_ns: percentile(first.latency, second.latency, 1),
    hits_per_s: rate("hits"),
    misses_per_s: rate("misses"),
    evictions_per_s: rate("evictions"),
    errors_per_s: rate("errors"),
    memory: second.memory,
  };
}

/**
 * A percentile, in ns, of what was timed between two readings of a histogram. Null if nothing was.
 * @param {Histogram} before
 * @param {Histogram} now
 * @param {number} share from 0 to 1
 */
function percentile(before, now, share) {
  const counted = new Map(before);
  const added = now.map(([endNs, count]) => [endNs, count - (counted.get(endNs) ?? 0)]);
  const buckets = added.filter(([, count]) => count > 0);
  let rank = share * sum(buckets, ([, count]) => count);
  return buckets.find(([, count]) => (rank -= count) <= 0)?.[0] ?? null;
}
