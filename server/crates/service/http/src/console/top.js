// The busiest and largest keys and slots. The types are those of carousel_protocol::balance.

import { fill, html, keyName } from "./dom.js";
import { bytes, compact, listed, plural } from "./format.js";

/** @import {Database} from "./model.js" */

/**
 * @typedef {{key: string, database: number, slot: number, node: string}} Key
 * @typedef {{slot: number, node: string, requests_per_s: number, keys: number, bytes: number}} Slot
 *
 * @typedef {object} Top
 * @property {number} requests_per_s
 * @property {number} bytes
 * @property {(Key & {requests_per_s: number})[]} busiest_keys
 * @property {(Key & {type: string, bytes: number})[]} largest_keys
 * @property {Slot[]} busiest_slots
 * @property {Slot[]} largest_slots
 * @property {boolean} is_searching
 * @property {string[]} missing
 */

/** Below this share of all requests, the busiest key or slot may be so by chance. */
const HOT_SHARE = 0.01;

const LISTS = ["busiest-keys", "busiest-slots", "largest-keys", "largest-slots"];

/**
 * @param {string} name
 * @param {string[]} details
 * @param {string} amount
 * @param {number} share from 0 to 1
 */
function row(name, details, amount, share) {
  const what = html("span", "", keyName(name), html("small", "muted", details.filter(Boolean).join(" · ")));
  const percent = html("small", "muted", `${(100 * Math.min(1, share)).toFixed(1)} %`);
  return html("li", "", what, html("b", "amount", amount, percent));
}

/**
 * @param {Key} key
 * @param {Database[]} databases
 */
function place({ database, slot, node }, databases) {
  if (databases[database]?.slot === slot) return [`database ${database}`, node];
  return [database > 0 ? `database ${database}` : "", `slot ${slot}`, node];
}

/**
 * @param {Slot} slot
 * @param {Database[]} databases
 */
function nameOf({ slot }, databases) {
  const database = databases.find((database) => database.is_used && database.slot === slot);
  return database ? `database ${database.number}` : String(slot);
}

/**
 * @param {Top} top
 * @param {Database[]} databases
 */
export function drawTop(top, databases) {
  /** @type {(name: string, details: string[], item: {requests_per_s: number}) => Element} */
  const busy = (name, details, item) =>
    row(name, details, `${item.requests_per_s < 1 ? "<1" : compact(item.requests_per_s)}/s`, item.requests_per_s / top.requests_per_s);
  /** @type {(name: string, details: string[], item: {bytes: number}) => Element} */
  const large = (name, details, item) => row(name, details, bytes(item.bytes), item.bytes / top.bytes);
  const even = (/** @type {{requests_per_s: number}[]} */ items, /** @type {string} */ noun) =>
    top.requests_per_s > 0 && items.every((item) => item.requests_per_s < HOT_SHARE * top.requests_per_s)
      ? [html("li", "muted", `The load is even: no ${noun} has ${100 * HOT_SHARE} % of the requests.`)]
      : undefined;
  const lists = [
    even(top.busiest_keys, "key") ?? top.busiest_keys.map((key) => busy(key.key, place(key, databases), key)),
    even(top.busiest_slots, "slot") ?? top.busiest_slots.map((slot) => busy(nameOf(slot, databases), [slot.node], slot)),
    top.largest_keys.map((key) => large(key.key, [key.type, ...place(key, databases)], key)),
    top.largest_slots.map((slot) => large(nameOf(slot, databases), [plural(slot.keys, "key"), slot.node], slot)),
  ];
  if (top.is_searching) lists[LISTS.indexOf("largest-keys")].unshift(html("li", "muted", "The search is still running."));
  lists.forEach((rows, index) => {
    const missing = top.missing.length > 0 ? [html("li", "muted", `Without ${listed(top.missing)}.`)] : [];
    fill(LISTS[index], [...missing, ...(rows.length > 0 ? rows : [html("li", "muted", "None.")])]);
  });
}

/** @param {string} why */
export function drawNoTop(why) {
  for (const id of LISTS) fill(id, [html("li", "muted", why)]);
}
