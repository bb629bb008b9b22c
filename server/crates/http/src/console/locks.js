// The locks with the most waiters. The types are those of carousel_protocol::locks.

import { byId, fill, html } from "./dom.js";
import { count, plural } from "./format.js";

/**
 * @typedef {{token: number, session: string, mode: string, label: string | null, is_revoked: boolean}} Entry
 * @typedef {{key: string, database: number, holder_count: number, waiter_count: number, holders: Entry[], waiters: Entry[]}} Lock
 * @typedef {{locks: Lock[], count: number, waiters: number, is_complete: boolean}} Locks
 */

const ENTRIES_SHOWN = 3;

/**
 * @param {Entry[]} entries
 * @param {number} total
 * @param {(entry: Entry) => string} detail
 */
function cell(entries, total, detail) {
  const lines = entries.slice(0, ENTRIES_SHOWN).map((entry) => {
    const revoked = entry.is_revoked ? [html("span", "tag", "revoked")] : [];
    return html("div", "", entry.label ?? `session ${entry.session}`, html("small", "muted", ` ${detail(entry)}`), ...revoked);
  });
  if (total > lines.length) lines.push(html("div", "muted", `and ${count(total - lines.length)} more`));
  return html("td", "", ...lines);
}

/** @param {Lock} lock */
function row(lock) {
  const database = lock.database > 0 ? ` database ${lock.database}` : "";
  return html(
    "tr",
    "",
    html("td", "", html("code", "", lock.key), html("small", "muted", database)),
    cell(lock.holders, lock.holder_count, ({ mode, token }) => `${mode} · token ${token}`),
    cell(lock.waiters, lock.waiter_count, ({ mode }) => mode),
  );
}

/** @param {Locks | null} document */
export function drawLocks(document) {
  byId("locks-card").toggleAttribute("hidden", !document || document.count === 0);
  if (!document) return;
  const totals = `${plural(document.count, "lock")}, ${plural(document.waiters, "waiter")}`;
  const isAll = document.is_complete && document.count === document.locks.length;
  fill("lock-totals", [`${document.is_complete ? "" : "at least "}${totals}${isAll ? "" : " · cluster-admin locks lists all"}`]);
  fill("locks", document.locks.map(row));
}
