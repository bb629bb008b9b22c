// Reads and watches tracked keys.

import { isDeepStrictEqual } from "node:util";

import { codeOf, CoordinationError } from "./errors.js";
import { type Limits, Request, type Transport } from "./transport.js";
import type { Command, GetReply, Key, KeyValue } from "./wire.js";

/** Keys or events per request. */
const PAGE_SIZE = 500;
/** The version of a key that only plain commands have written. */
export const UNTRACKED = -1;

/** A configuration value. */
export interface Entry {
    value: string;
    /** It is higher after each write. It is -1 for a key that only plain commands, such as `SET`, have written. */
    version: number;
}

export interface WriteOptions {
    /** Throws `VersionConflictError` unless the key has this version. An absent key has version 0. */
    ifVersion?: number;
}

/** By name. */
export type Rows = Map<string, { version: number; created: number; value: KeyValue }>;
type Event = [revision: number, kind: "put" | "del", name: string, value: string | null];

/** One key, or the tracked keys with a prefix. */
export class Scope {
    readonly #requests: Transport;
    readonly #key: Key;
    readonly #options: Command;

    constructor(requests: Transport, key: Key, { isPrefix = false } = {}) {
        this.#requests = requests;
        this.#key = key;
        this.#options = isPrefix ? ["PREFIX", "COUNT", PAGE_SIZE] : [];
    }

    async read(limits: Limits): Promise<Rows> {
        return (await this.#read(limits))[1];
    }

    /**
     * Yields the keys now, and whenever they may have changed. Only the first read has a deadline.
     * A key that is absent or untracked has no events for plain writes. With `seesPlainWrites`, it is polled.
     */
    async *follow(limits: Limits, { seesPlainWrites = false } = {}): AsyncGenerator<Rows, never> {
        const { signal } = limits;
        let [cursor, rows] = await this.#read(limits);
        for (;;) {
            yield rows;
            const isPolled = seesPlainWrites && [...rows.values()].every(({ version }) => version === UNTRACKED);
            let events: Event[];
            [cursor, events] = await this.#eventsAfter(cursor, isPolled, signal);
            // An event has no value for a lock, or for a long string.
            if (events.length === 0 || events.some(([, kind, , value]) => kind !== "del" && value === null)) {
                [cursor, rows] = await this.#read({ signal });
            } else {
                applyEvents(rows, events);
            }
        }
    }

    /** The cursor is that of the first page, so later pages may be newer than it. */
    async #read(limits: Limits): Promise<[number, Rows]> {
        const command = ["CO.GET", this.#key, ...this.#options];
        const [cursor, found] = await this.#requests.call<GetReply>(new Request(command), limits);
        for (let page = found; page.length === PAGE_SIZE; ) {
            [, page] = await this.#requests.call<GetReply>(new Request([...command, "AFTER", page[PAGE_SIZE - 1][0]]), limits);
            found.push(...page);
        }
        return [cursor, new Map(found.map(([name, version, created, , value]) => [name, { version, created, value }]))];
    }

    /** Returns no events if the keys must be read again. */
    async #eventsAfter(cursor: number, waitsOnce: boolean, signal: AbortSignal | undefined): Promise<[number, Event[]]> {
        try {
            for (;;) {
                const request = new Request(["CO.WATCH", this.#key, cursor, ...this.#options], { blocks: true });
                const reply = await this.#requests.call<[number, Event[]]>(request, { signal });
                if (reply[1].length > 0 || waitsOnce) return reply;
                cursor = reply[0];
            }
        } catch (error) {
            if (codeOf(error) !== "COMPACTED") throw error;
            return [cursor, []];
        }
    }
}

function applyEvents(rows: Rows, events: Event[]): void {
    for (const [version, kind, name, value] of events) {
        const old = rows.get(name);
        if (old && old.version > version) continue;
        if (kind === "del") rows.delete(name);
        else rows.set(name, { version, created: old && old.version !== UNTRACKED ? old.created : version, value });
    }
}

/** Yields the view of each state, unless it equals the one before. The caller gets a view of its own, and may change it. */
export async function* distinct<T>(states: AsyncGenerator<Rows, never>, view: (rows: Rows) => T): AsyncGenerator<T, never> {
    let known: T | undefined;
    for (;;) {
        const { value: rows } = await states.next();
        const current = view(rows);
        if (isDeepStrictEqual(current, known)) continue;
        known = current;
        yield view(rows);
    }
}

export function entryOf(rows: Rows): Entry | null {
    for (const [name, { value, version }] of rows) {
        if (typeof value !== "string") throw new CoordinationError(`the key "${name}" is not a string`);
        return { value, version };
    }
    return null;
}

export function entriesOf(rows: Rows): Map<string, Entry> {
    const entries = new Map<string, Entry>();
    for (const [name, { value, version }] of [...rows].sort(([a], [b]) => (a < b ? -1 : 1))) {
        if (typeof value === "string") entries.set(name, { value, version });
    }
    return entries;
}
