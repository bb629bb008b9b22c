// The locks with the most waiters. The types are those of carousel_protocol::locks.

import { byId, fill, html, keyName, labelledRow } from "./dom.js";
import { count, listed, plural } from "./format.js";

/**
 * @typedef {{age_ms: number | null, address: string | null, host: string | null, pid: number | null}} Origin
 * @typedef {{token: number, session: string, mode: string, label: string | null, is_revoked: boolean} & Origin} Entry
 * @typedef {{key: string, database: number, holder_count: number, waiter_count: number, holders: Entry[], waiters: Entry[], held_ms: number | null}} Lock
 * @typedef {{locks: Lock[], count: number, waiters: number, is_complete: boolean, missing: string[]}} Locks
 */

const ENTRIES_SHOWN = 3;
const COLUMNS = ["Lock", "Holders", "Waiters"];

/** @param {Origin} origin */
function who({ address, host, pid }) {
  return [host, pid === null ? null : `pid ${pid}`, address].filter((part) => part !== null).join(" · ");
}

/**
 * The nodes know when the holders last changed. One of several may have had the lock before that.
 * @param {Lock} lock
 * @param {Entry} holder
 */
function describeHolder({ held_ms }, { mode, token }) {
  const held = held_ms === null ? "" : ` · held for ${mode === "exclusive" ? "" : "at least "}${age(held_ms)}`;
  return `${mode} · token ${token}${held}`;
}

/** @param {Entry} waiter */
function describeWaiter({ mode, age_ms }) {
  return age_ms === null ? mode : `${mode} · waiting for ${age(age_ms)}`;
}

/** @param {number} ms */
function age(ms) {
  const minutes = Math.floor(ms / 60_000);
  if (minutes >= 120) return plural(Math.floor(minutes / 60), "hour");
  return minutes >= 2 ? plural(minutes, "minute") : plural(Math.floor(ms / 1000), "second");
}

/**
 * @param {Entry[]} entries
 * @param {number} total
 * @param {(entry: Entry) => string} detail
 */
function cell(entries, total, detail) {
  const lines = entries.slice(0, ENTRIES_SHOWN).map((entry) => {
    const revoked = entry.is_revoked ? [html("span", "tag", "revoked")] : [];
    const origin = html("div", "muted", html("small", "", who(entry)));
    return html("div", "", entry.label ?? `session ${entry.session}`, html("small", "muted", ` ${detail(entry)}`), ...revoked, origin);
  });
  if (total > lines.length) lines.push(html("div", "muted", `and ${count(total - lines.length)} more`));
  return lines.length > 0 ? lines : [html("div", "muted", "none")];
}

/** @param {Lock} lock */
function row(lock) {
  const database = lock.database > 0 ? ` database ${lock.database}` : "";
  return labelledRow(COLUMNS, [
    [keyName(lock.key), html("small", "muted", database)],
    cell(lock.holders, lock.holder_count, (holder) => describeHolder(lock, holder)),
    cell(lock.waiters, lock.waiter_count, describeWaiter),
  ]);
}

/** @param {Locks | null} document */
export function drawLocks(document) {
  byId("locks-card").toggleAttribute("hidden", !document || document.count === 0);
  if (!document) return;
  const totals = `${plural(document.count, "lock")}, ${plural(document.waiters, "waiter")}`;
  const isAll = document.is_complete && document.count === document.locks.length;
  const hint = document.missing.length > 0 ? ` · without ${listed(document.missing)}` : " · cluster-admin locks lists all";
  fill("lock-totals", [`${document.is_complete ? "" : "at least "}${totals}${isAll ? "" : hint}`]);
  fill("locks-head", [html("tr", "", ...COLUMNS.map((name) => html("th", "", name)))]);
  fill("locks", document.locks.map(row));
}
