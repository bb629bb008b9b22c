// The server-side session of one slot: its deadline, its users and its request numbers.

import { hostname } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";

import { messageOf, NEEDS_CAROUSEL, NotCarouselError, OutcomeUnknownError, SessionEndedError, UnavailableError } from "./errors.js";
import { type Limits, Request, RETRY_PAUSE_MS, type Transport } from "./transport.js";
import { Instant, Semaphore } from "./waiting.js";
import type { Wait, Waits } from "./waits.js";
import { type Argument, type BatchReply, type Command, encode, type Key, slotOf } from "./wire.js";

/** How far a request number may be above the finished ones. The server stores the replies in between. */
const WINDOW = 32;
/** Lock requests carry no acknowledgement, so every this many numbers a ping does. The server's limit is 1,024. */
const UNACKNOWLEDGED_MAX = 512;
/** Further holders and waiters of a slot get another session. The server's limit is 1,024. */
const ENTRIES_MAX = 1000;
/** How a server before 0.6.0 refuses the options of `CO.OPEN`. */
const UNKNOWN_OPTION = /^ERR (syntax error|wrong number of arguments)/;

/** What the sessions of one coordinator share. */
export interface SessionConfig {
    ttlMs: number;
    marginMs: number;
    requests: Transport;
    waits: Waits;
    /** Arranges for the heartbeats of a session that has been opened. */
    onOpen(session: Session): void;
    /** Until when a request that starts now is repeated. */
    deadline(): number;
}

class RequestNumbers {
    /** No caller will send this number or a lower one again, so it can be acknowledged. */
    finished = 0;
    #last = 0;
    readonly #finishedEarly = new Set<number>();
    readonly #window = new Semaphore(WINDOW);

    async take(): Promise<number> {
        await this.#window.acquire();
        return ++this.#last;
    }

    finish(number: number): void {
        this.#finishedEarly.add(number);
        while (this.#finishedEarly.delete(this.finished + 1)) {
            this.finished++;
            this.#window.release();
        }
    }
}

/** Opens itself. */
export class Session {
    id = "";
    hasEnded = false;
    /** The lock entries that the server has, or may soon have. */
    entryCount = 0;
    /** When the last answered heartbeat was sent. */
    renewed = new Instant();
    /** Why the last heartbeat has failed, until one succeeds. */
    heartbeatFailure: unknown;
    readonly key: Key;
    readonly slot: number;
    readonly config: SessionConfig;
    readonly opening: Promise<void>;
    /** One function per held lock. All are called when the session is in doubt, with the last heartbeat's failure. */
    readonly holders = new Set<(cause: unknown) => void>();
    readonly #onEnd: () => void;
    readonly #numbers = new RequestNumbers();
    readonly #waiting = new Set<Wait>();
    #acknowledged = 0;
    #users = 0;
    #wasUsed = true;

    constructor(key: Argument, config: SessionConfig, onEnd: () => void) {
        this.config = config;
        this.key = encode(key);
        this.slot = slotOf(key);
        this.#onEnd = onEnd;
        this.opening = this.#open();
        this.opening.catch(() => this.end());
    }

    get isFull(): boolean {
        return this.entryCount >= ENTRIES_MAX;
    }

    /** The time until the session is in doubt. */
    timeLeftMs(now: Instant): number {
        return this.config.ttlMs - this.config.marginMs - now.msSince(this.renewed);
    }

    /** Whether the server will keep the session for at least the margin. If not, the holders are told. */
    checkLive(now = new Instant()): boolean {
        if (!this.hasEnded && this.timeLeftMs(now) > 0) return true;
        for (const tell of this.holders) {
            this.holders.delete(tell);
            tell(this.heartbeatFailure);
        }
        return false;
    }

    renew(sent: Instant): void {
        if (sent.isAfter(this.renewed)) this.renewed = sent;
        this.heartbeatFailure = undefined;
    }

    ping(): Key[] {
        return ["CO.PING", this.key, this.id, "ACK", String(this.#numbers.finished)];
    }

    /** Whether the session has had no user since the last call. */
    isIdle(): boolean {
        const wasUsed = this.#wasUsed;
        this.#wasUsed = false;
        return this.#users === 0 && !wasUsed;
    }

    /** Keeps the session open until the returned function is called. */
    use(): () => void {
        this.#users++;
        return () => {
            this.#users--;
            this.#wasUsed = true;
        };
    }

    /** Waits until the session is open, and gives `send` a request number. The number is finished afterwards. */
    async withNumber<T>(limits: Limits, send: (number: number) => Promise<T>): Promise<T> {
        await this.opening;
        const number = await this.#numbers.take();
        try {
            this.#checkNotEnded();
            if (number > this.#acknowledged + UNACKNOWLEDGED_MAX) {
                const { finished } = this.#numbers;
                await this.call(new Request(this.ping()), limits);
                this.#acknowledged = Math.max(this.#acknowledged, finished);
            }
            return await send(number);
        } finally {
            this.#numbers.finish(number);
        }
    }

    call<T>(request: Request, limits?: Limits): Promise<T> {
        return this.#noticingEnd(this.config.requests.call<T>(request, limits));
    }

    /** Blocks in a `CO.LOCK`, at most until the session ends. */
    async wait<T>(command: Command, signal: AbortSignal | undefined): Promise<T> {
        this.#checkNotEnded();
        return this.#noticingEnd(this.config.waits.call<T>(command, { group: this.#waiting, signal }));
    }

    /** Runs a `CO.EXEC` exactly once. Every error other than `OutcomeUnknownError` means that it did nothing. */
    async exec(key: Argument, clauses: Command, limits: Limits): Promise<BatchReply> {
        for (;;) {
            try {
                return await this.#execNumbered(key, clauses, limits);
            } catch (error) {
                // The large replies of other callers fill the session. Only a later number can acknowledge them.
                if (!messageOf(error).startsWith("LIMIT the session remembers")) throw error;
            }
            await sleep(RETRY_PAUSE_MS);
        }
    }

    async waitLive(signal: AbortSignal | undefined): Promise<void> {
        const deadline = this.config.deadline();
        while (!this.checkLive()) {
            signal?.throwIfAborted();
            this.#checkNotEnded();
            if (performance.now() > deadline) {
                const why = "the lock was not taken, because the session's heartbeats are not answered";
                throw new UnavailableError(why, { cause: this.heartbeatFailure });
            }
            await sleep(RETRY_PAUSE_MS);
        }
    }

    /** Tells the holders and stops the heartbeats, so that the session expires. */
    end(): void {
        if (this.hasEnded) return;
        this.hasEnded = true;
        this.#onEnd();
        this.checkLive();
        for (const wait of this.#waiting) wait.end({ error: new Error("NOSESSION") });
    }

    /** Ends the session, also on the server. If that fails, the session expires. */
    async close(): Promise<void> {
        this.end();
        if (!this.id) return;
        const request = new Request(["CO.CLOSE", this.key, this.id]);
        await this.call(request, { deadline: performance.now() + 1000 }).catch(() => {});
    }

    #execNumbered(key: Argument, clauses: Command, limits: Limits): Promise<BatchReply> {
        const done = this.use();
        return this.withNumber(limits, async (number) => {
            const { finished } = this.#numbers;
            const request = new Request(["CO.EXEC", key, "ONCE", this.id, number, "ACK", finished, "ANYSLOT", ...clauses]);
            try {
                const reply = await this.call<BatchReply>(request, limits);
                this.#acknowledged = Math.max(this.#acknowledged, finished);
                return reply;
            } catch (cause) {
                if (request.attemptsInDoubt === 0) throw cause;
                throw new OutcomeUnknownError(`the commands ran once or not at all: ${messageOf(cause)}`, { cause });
            }
        }).finally(done);
    }

    async #open(): Promise<void> {
        const host = Buffer.from(hostname()).subarray(0, 255);
        const request = new Request(["CO.OPEN", this.key, Math.ceil(this.config.ttlMs), "NOFLUSH", "HOST", host, "PID", process.pid]);
        try {
            this.id = await this.config.requests.call<string>(request, { deadline: this.config.deadline() });
        } catch (cause) {
            if (UNKNOWN_OPTION.test(messageOf(cause))) throw new NotCarouselError(NEEDS_CAROUSEL, { cause });
            throw cause;
        }
        this.config.onOpen(this);
    }

    async #noticingEnd<T>(reply: Promise<T>): Promise<T> {
        try {
            return await reply;
        } catch (error) {
            if (error instanceof SessionEndedError) this.end();
            throw error;
        }
    }

    #checkNotEnded(): void {
        if (this.hasEnded) throw new SessionEndedError("the session has ended");
    }
}
