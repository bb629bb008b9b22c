// Numbers and times for people.

const EXACT = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const THREE_DIGITS = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

const NAMES_LISTED = 3;

/** Stands for a value that is not known. */
export const UNKNOWN = "–";

/** @param {number} value */
export function count(value) {
  return EXACT.format(value);
}

/** @param {number} value */
export function compact(value) {
  return value < 1000 ? count(value) : COMPACT.format(value);
}

/**
 * @param {number} value
 * @param {string} noun
 */
export function plural(value, noun) {
  return `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
}

/**
 * @param {number} value in the first unit
 * @param {number} step
 * @param {string[]} units
 */
function scaled(value, step, units) {
  let unit = 0;
  for (; value >= 999.5 && unit < units.length - 1; unit++) value /= step;
  return `${THREE_DIGITS.format(value)} ${units[unit]}`;
}

/** @param {number} value */
export function bytes(value) {
  return scaled(value, 1024, ["B", "KiB", "MiB", "GiB", "TiB"]);
}

/** @param {number} ns */
export function duration(ns) {
  return scaled(ns / 1000, 1000, ["µs", "ms", "s"]);
}

/**
 * The local time, with the date unless it is today.
 * @param {number} unixMs
 */
export function time(unixMs) {
  const date = new Date(unixMs);
  const clock = date.toLocaleTimeString("en-GB");
  if (date.toDateString() === new Date().toDateString()) return clock;
  return `${date.toLocaleDateString("en-GB", { day: "numeric", month: "short" })} ${clock}`;
}

/** @param {number} share where 1 is 100 % */
export function percent(share) {
  return `${count(100 * share)} %`;
}

/**
 * "database 0" or "databases 0–3, 7".
 * @param {{number: number}[]} databases in order
 */
export function databaseNames(databases) {
  /** @type {number[][]} */
  const runs = [];
  for (const { number } of databases) {
    const run = runs.at(-1);
    if (run?.at(-1) === number - 1) run.push(number);
    else runs.push([number]);
  }
  const numbers = runs.map((run) => (run.length > 2 ? `${run[0]}–${run.at(-1)}` : run.join(", ")));
  return `${databases.length === 1 ? "database" : "databases"} ${numbers.join(", ")}`;
}

/**
 * "a, b, c and 4 more".
 * @param {string[]} names
 */
export function listed(names) {
  const more = names.length - NAMES_LISTED;
  return names.slice(0, NAMES_LISTED).join(", ") + (more > 0 ? ` and ${count(more)} more` : "");
}

/** @param {number} ms */
export function ago(ms) {
  const seconds = ms / 1000;
  if (seconds < 120) return `${Math.round(seconds)} s ago`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min ago`;
  return seconds < 172_800 ? `${Math.round(seconds / 3600)} h ago` : `${Math.round(seconds / 86_400)} d ago`;
}
