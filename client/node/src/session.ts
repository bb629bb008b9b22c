// The server-side session of one slot: its heartbeats, its deadline and its request numbers.

import { setTimeout as sleep } from "node:timers/promises";

import { codeOf, messageOf, OutcomeUnknownError, SessionEndedError, UnavailableError } from "./errors.js";
import { type Limits, Request, RETRY_PAUSE_MS, type Transport } from "./transport.js";
import { Semaphore, Stopwatch } from "./waiting.js";
import type { Argument, BatchReply, Command } from "./wire.js";

/** How far a request number may be above the finished ones. The server stores the replies in between. */
const WINDOW = 32;
/** Lock requests carry no acknowledgement, so every this many numbers a ping does. The server's limit is 1,024. */
const UNACKNOWLEDGED_MAX = 512;
/** Timers stand still while the machine is suspended, so the clock is read at least this often. */
const CLOCK_CHECK_MS = 250;

/** What the sessions of one coordinator share. */
export interface SessionConfig {
    ttlMs: number;
    marginMs: number;
    requests: Transport;
    heartbeats: Transport;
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

/** Opens itself, and stays open until it has had no user between two heartbeats. */
export class Session {
    id = "";
    hasEnded = false;
    readonly config: SessionConfig;
    /** One function per held lock. All are called when the session is in doubt, with the last heartbeat's failure. */
    readonly holders = new Set<(cause: unknown) => void>();
    readonly #key: Argument;
    readonly #onEnd: () => void;
    readonly #numbers = new RequestNumbers();
    readonly #opening: Promise<void>;
    #acknowledged = 0;
    /** Started when the last answered heartbeat was sent. */
    #renewed = new Stopwatch();
    #failure: unknown;
    #users = 0;
    #wasUsed = true;
    #heartbeatTimer?: NodeJS.Timeout;
    #clockTimer?: NodeJS.Timeout;

    constructor(key: Argument, config: SessionConfig, onEnd: () => void) {
        this.config = config;
        this.#key = key;
        this.#onEnd = onEnd;
        this.#opening = this.#open();
        this.#opening.catch(() => this.end());
    }

    /** Whether the server will keep the session for at least the margin. If not, the holders are told. */
    checkLive(): boolean {
        if (!this.hasEnded && this.#timeLeftMs() > 0) return true;
        for (const tell of this.holders) {
            this.holders.delete(tell);
            tell(this.#failure);
        }
        return false;
    }

    /** The clock is watched only while there are holders, because a process may have thousands of sessions. */
    addHolder(tell: (cause: unknown) => void): void {
        this.holders.add(tell);
        clearTimeout(this.#clockTimer);
        this.#watchClock();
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
        await this.#opening;
        const number = await this.#numbers.take();
        try {
            this.#checkNotEnded();
            if (number > this.#acknowledged + UNACKNOWLEDGED_MAX) {
                const { finished } = this.#numbers;
                await this.call(this.#ping(), limits);
                this.#acknowledged = Math.max(this.#acknowledged, finished);
            }
            return await send(number);
        } finally {
            this.#numbers.finish(number);
        }
    }

    async call<T>(request: Request, limits?: Limits): Promise<T> {
        try {
            return await this.config.requests.call<T>(request, limits);
        } catch (error) {
            if (error instanceof SessionEndedError) this.end();
            throw error;
        }
    }

    /** Runs a `CO.EXEC` exactly once. Every error other than `OutcomeUnknownError` means that it did nothing. */
    async exec(key: Argument, clauses: Command, deadline: number): Promise<BatchReply> {
        for (;;) {
            try {
                return await this.#execNumbered(key, clauses, deadline);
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
                throw new UnavailableError("the lock was not taken, because the session's heartbeats are not answered");
            }
            await sleep(RETRY_PAUSE_MS);
        }
    }

    /** Tells the holders and stops the heartbeats, so that the session expires. */
    end(): void {
        if (this.hasEnded) return;
        this.hasEnded = true;
        clearTimeout(this.#heartbeatTimer);
        clearTimeout(this.#clockTimer);
        this.#onEnd();
        this.checkLive();
    }

    /** Ends the session, also on the server. If that fails, the session expires. */
    async close(): Promise<void> {
        this.end();
        if (!this.id) return;
        const request = new Request(["CO.CLOSE", this.#key, this.id]);
        await this.call(request, { deadline: performance.now() + 1000 }).catch(() => {});
    }

    #execNumbered(key: Argument, clauses: Command, deadline: number): Promise<BatchReply> {
        const done = this.use();
        return this.withNumber({ deadline }, async (number) => {
            const { finished } = this.#numbers;
            const request = new Request(["CO.EXEC", key, "ONCE", this.id, number, "ACK", finished, "ANYSLOT", ...clauses]);
            try {
                const reply = await this.call<BatchReply>(request, { deadline });
                this.#acknowledged = Math.max(this.#acknowledged, finished);
                return reply;
            } catch (cause) {
                if (request.attemptsInDoubt === 0) throw cause;
                throw new OutcomeUnknownError(`the commands ran once or not at all: ${messageOf(cause)}`, { cause });
            }
        }).finally(done);
    }

    async #open(): Promise<void> {
        const command = ["CO.OPEN", this.#key, Math.ceil(this.config.ttlMs)];
        const deadline = this.config.deadline();
        try {
            this.id = await this.call(new Request([...command, "NOFLUSH"]), { deadline });
        } catch (error) {
            // A cluster refuses the option while it has a node of version 0.3.0.
            if (codeOf(error) !== "ERR" || !/NOFLUSH|wrong number of arguments/.test(messageOf(error))) throw error;
            this.id = await this.call(new Request(command), { deadline });
        }
        this.#scheduleHeartbeat();
    }

    #scheduleHeartbeat(): void {
        if (this.hasEnded) return;
        const pauseMs = Math.max(this.config.ttlMs / 3 - this.#renewed.elapsedMs, RETRY_PAUSE_MS);
        this.#heartbeatTimer = setTimeout(() => this.#sendHeartbeat(), pauseMs);
    }

    async #sendHeartbeat(): Promise<void> {
        if (this.#users === 0 && !this.#wasUsed) return this.close();
        this.#wasUsed = false;
        const sent = new Stopwatch();
        try {
            await this.config.heartbeats.attempt(this.#ping());
            this.#renewed = sent;
            this.#failure = undefined;
        } catch (error) {
            this.#failure = error;
            if (error instanceof SessionEndedError) this.end();
        }
        this.#scheduleHeartbeat();
    }

    /** Has a timer of its own, so that a heartbeat that hangs does not delay the signal. */
    #watchClock(): void {
        if (this.holders.size === 0 || !this.checkLive()) return;
        const pauseMs = Math.min(this.#timeLeftMs(), CLOCK_CHECK_MS);
        this.#clockTimer = setTimeout(() => this.#watchClock(), Math.max(pauseMs, 1));
    }

    #ping(): Request {
        return new Request(["CO.PING", this.#key, this.id, "ACK", this.#numbers.finished]);
    }

    #timeLeftMs(): number {
        return this.config.ttlMs - this.config.marginMs - this.#renewed.elapsedMs;
    }

    #checkNotEnded(): void {
        if (this.hasEnded) throw new SessionEndedError("the session has ended");
    }
}
