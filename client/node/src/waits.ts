// Carries all watches and all waits for locks of a coordinator on one connection.
//
// `CO.WAIT` starts a blocking command in the background, and `CO.POLL` collects the replies. One poll is always under way,
// and the next request ends it. Any node takes any key. An outage wakes no caller: its wait is sent again from here.

import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";

import { ClosedError, codeOf, isOutage, messageOf, NEEDS_CAROUSEL, NotCarouselError, SessionEndedError } from "./errors.js";
import type { Connection } from "./topology.js";
import { BLOCK_MS, Request, RETRY_PAUSE_MS, type Transport } from "./transport.js";
import { unlessAborted, within } from "./waiting.js";
import { type Command, encode, type Key } from "./wire.js";

/** Waits per write, so that each write is answered within the timeout. */
const BATCH_MAX = 256;
/** The pause before a wait that has ended with an outage or `OOM` is sent again. */
const RESEND_PAUSE_MS = 500;
/** An outage of a wait may mean that the node is cut off. A connection that is older than this then moves to another node. */
const STAY_MS = 5000;
/** The connection is closed after so long without a wait. */
const LINGER_MS = 30_000;
/** After the user was denied the shared connection, each wait takes a connection for so long. */
const FALLBACK_MS = 30_000;
/** The refusal of a user who may not run these commands. */
const DENIED = /^NOPERM .*'co\.(wait|poll|cancel)'/;

type PollReply = [id: number, reply: unknown, error: string | null][];

interface Outcome {
    reply?: unknown;
    error?: unknown;
}

export interface Wait {
    readonly id: number;
    readonly command: Key[];
    readonly blockMs: number;
    end(outcome: Outcome): void;
}

export interface WaitSettings {
    /** Further options of the command, which are left out unless `isShared`. */
    condition?: Command;
    /** The longest wait, or 0. */
    blockMs?: number;
    /** Has the wait while it lasts, so that the caller can end it. */
    group?: Set<Wait>;
    signal?: AbortSignal;
}

export class Waits {
    /** Why the waits in doubt have failed, while there are any. */
    failure: unknown;
    readonly #requests: Transport;
    readonly #waits = new Map<number, Wait>();
    #unsent = new Set<Wait>();
    #cancelled: number[] = [];
    /** The waits that have met an outage. They are sent again without blocking, so that a reply proves its end. */
    readonly #inDoubt = new Set<number>();
    readonly #closing = new AbortController();
    #wake = () => {};
    #nextId = 0;
    #isServing = false;
    #lastUseMs = 0;
    #fallbackEndMs = -Infinity;

    constructor(requests: Transport) {
        this.#requests = requests;
    }

    /** False while each wait takes a connection. */
    get isShared(): boolean {
        return performance.now() >= this.#fallbackEndMs;
    }

    /** Runs a `CO.WATCH` or `CO.LOCK`, given without `BLOCK`, through outages. It may return at any time, as if its time were over. */
    async call<T>(command: Command, settings: WaitSettings): Promise<T> {
        const { condition = [], signal } = settings;
        signal?.throwIfAborted();
        this.#closing.signal.throwIfAborted();
        if (this.isShared) {
            const { reply, error } = await this.#wait([...command, ...condition], settings);
            if (!error) return reply as T;
            if (codeOf(error) === "COMPACTED") throw error;
            if (codeOf(error) === "NOSESSION") throw new SessionEndedError("the session has ended", { cause: error });
            if (codeOf(error) === "LIMIT") throw error;
            if (messageOf(error).startsWith("ERR unknown command")) throw new NotCarouselError(NEEDS_CAROUSEL, { cause: error });
        }
        if (!this.isShared) return this.#requests.call(new Request(command, { blocks: true }), { signal });
        // An ordinary request throws the refusal as the library's own error.
        const request = new Request([...command, ...condition, "BLOCK", 1], { isBackground: true });
        const reply = await this.#requests.call<T>(request, { signal });
        await sleep(RETRY_PAUSE_MS);
        return reply;
    }

    /** To be called after the transport is closed, which then gives each caller its error. */
    close(): void {
        this.#closing.abort(new ClosedError("the coordinator is closed"));
        this.#endAll(this.#closing.signal.reason);
    }

    async #wait(command: Command, { blockMs = 0, group, signal }: WaitSettings): Promise<Outcome> {
        const wait: Wait = { id: this.#nextId++, command: command.map(encode), blockMs, end: () => {} };
        const outcome = new Promise<Outcome>((resolve) => (wait.end = resolve));
        this.#waits.set(wait.id, wait);
        this.#queue(wait);
        if (!this.#isServing) void this.#serve();
        group?.add(wait);
        try {
            return await unlessAborted(signal, outcome);
        } finally {
            group?.delete(wait);
            this.#withdraw(wait);
        }
    }

    #queue(wait: Wait): void {
        if (!this.#waits.has(wait.id)) return;
        this.#unsent.add(wait);
        this.#wake();
    }

    /** The node still has a wait that was sent and not answered. */
    #withdraw(wait: Wait): void {
        this.#lastUseMs = performance.now();
        const wasUnanswered = this.#waits.delete(wait.id);
        const wasUnsent = this.#unsent.delete(wait);
        if (wasUnanswered && !wasUnsent) {
            this.#cancelled.push(wait.id);
            this.#wake();
        }
        this.#inDoubt.delete(wait.id);
        if (this.failure && this.#inDoubt.size === 0) {
            this.failure = undefined;
            this.#requests.health.noteEnd(this);
        }
    }

    #endAll(error: unknown): void {
        for (const wait of this.#waits.values()) wait.end({ error });
        this.#waits.clear();
        this.#unsent.clear();
    }

    #noteOutage(ids: Iterable<number>, failure: unknown): void {
        for (const id of ids) this.#inDoubt.add(id);
        if (this.#inDoubt.size === 0) return;
        this.failure = failure;
        this.#requests.health.noteFailure(this);
    }

    async #serve(): Promise<void> {
        this.#isServing = true;
        while (this.#waits.size > 0) {
            try {
                await this.#requests.withOwnConnection((connection) => this.#poll(connection));
            } catch (error) {
                if (isOutage(error)) {
                    this.#noteOutage(this.#waits.keys(), error);
                    await sleep(RETRY_PAUSE_MS);
                    continue;
                }
                if (DENIED.test(messageOf(error))) this.#fallbackEndMs = performance.now() + FALLBACK_MS;
                this.#endAll(error);
            }
        }
        this.#isServing = false;
    }

    /** Sends all waits on a new connection, and serves them until none is left. */
    async #poll(connection: Connection): Promise<void> {
        const { timeoutMs } = this.#requests;
        const { signal } = this.#closing;
        const mayMoveAtMs = performance.now() + STAY_MS;
        this.#unsent = new Set(this.#waits.values());
        this.#cancelled = [];
        let polling = Promise.resolve();
        while (this.#waits.size > 0 || performance.now() < this.#lastUseMs + LINGER_MS) {
            const batch = this.#takeBatch();
            const replies = connection.pipeline(this.#commandsFor(batch));
            const previous = polling;
            polling = replies.pop()!.then((reply) => this.#handlePoll(reply as PollReply, mayMoveAtMs));
            // The connection may be given up before this poll is awaited.
            polling.catch(() => {});
            const accepted = replies.map((reply, index) => reply.catch((error) => this.#handleRefusal(batch[index], error)));
            await within(timeoutMs, unlessAborted(signal, Promise.all([previous, ...accepted])));
            if (this.#unsent.size > 0 || this.#cancelled.length > 0) continue;
            const hasWork = new Promise<void>((resolve) => (this.#wake = resolve));
            await within(timeoutMs + BLOCK_MS, unlessAborted(signal, Promise.race([polling, hasWork])));
            // The callers that were answered add their next waits, which then go with the next poll.
            await nextTurn();
        }
    }

    #takeBatch(): Wait[] {
        const batch: Wait[] = [];
        for (const wait of this.#unsent) {
            if (batch.length === BATCH_MAX) break;
            this.#unsent.delete(wait);
            batch.push(wait);
        }
        return batch;
    }

    /** The new waits, the cancellations and the next poll. */
    #commandsFor(batch: Wait[]): Key[][] {
        const commands = batch.map(({ id, command, blockMs }) => {
            return ["CO.WAIT", String(id), ...command, "BLOCK", String(this.#inDoubt.has(id) ? 1 : blockMs)];
        });
        if (this.#cancelled.length > 0) commands.push(["CO.CANCEL", ...this.#cancelled.splice(0, BATCH_MAX).map(String)]);
        return [...commands, ["CO.POLL", "BLOCK", String(BLOCK_MS)]];
    }

    #handleRefusal(wait: Wait | undefined, error: unknown): void {
        if (isOutage(error) || DENIED.test(messageOf(error))) throw error;
        wait?.end({ error });
    }

    #handlePoll(results: PollReply, mayMoveAtMs: number): void {
        let outage: Error | undefined;
        for (const [id, reply, text] of results) {
            const wait = this.#waits.get(id);
            if (!wait) continue;
            const error = text === null ? undefined : new Error(text);
            const code = codeOf(error);
            if (code && isOutage(error)) {
                outage = error;
                this.#noteOutage([id], error);
                this.#resendLater(wait);
            } else if (code === "OOM") {
                // Above `maxmemory`, a node refuses even the repeat of a lock request that it has accepted.
                this.#noteAnswer(wait);
                this.#resendLater(wait);
            } else {
                this.#finish(wait, { reply, error });
            }
        }
        if (outage && performance.now() >= mayMoveAtMs) throw new Error(`a wait has failed: ${outage.message}`);
    }

    #resendLater(wait: Wait): void {
        setTimeout(() => this.#queue(wait), RESEND_PAUSE_MS).unref();
    }

    #finish(wait: Wait, outcome: Outcome): void {
        this.#waits.delete(wait.id);
        this.#unsent.delete(wait);
        wait.end(outcome);
        this.#noteAnswer(wait);
    }

    #noteAnswer(wait: Wait): void {
        this.#inDoubt.delete(wait.id);
        if (this.#inDoubt.size > 0) return;
        this.failure = undefined;
        this.#requests.health.noteSuccess(this);
    }
}
