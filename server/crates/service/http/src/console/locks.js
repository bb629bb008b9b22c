// The locks with the most waiters. The types are those of carousel_protocol::locks.

import { byId, fill, html } from "./dom.js";
import { count, plural } from "./format.js";

/**
 * @typedef {{age_ms: number | null, address: string | null, host: string | null, pid: number | null}} Origin
 * @typedef {{token: number, session: string, mode: string, label: string | null, is_revoked: boolean} & Origin} Entry
 * @typedef {{key: string, database: number, holder_count: number, waiter_count: number, holders: Entry[], waiters: Entry[]}} Lock
 * @typedef {{locks: Lock[], count: number, waiters: number, is_complete: boolean}} Locks
 */

const ENTRIES_SHOWN = 3;

/** @param {Origin} origin */
function who({ age_ms, address, host, pid }) {
  const parts = [host, pid === null ? null : `pid ${pid}`, address, age_ms === null ? null : `asked ${age(age_ms)} ago`];
  return parts.filter((part) => part !== null).join(" · ");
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
