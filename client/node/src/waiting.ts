// Clocks, timeouts and limits for promises.

import { uptime } from "node:os";

/** A reading of the monotonic clock, which also counts the time for which the machine was suspended. */
export class Instant {
    readonly #ms = performance.now();
    readonly #uptimeS = uptime();

    msSince(earlier: Instant): number {
        // Only the uptime counts a suspension, but some systems round it to seconds.
        return Math.max(this.#ms - earlier.#ms, (this.#uptimeS - earlier.#uptimeS - 1) * 1000);
    }

    isAfter(other: Instant): boolean {
        return this.#ms > other.#ms;
    }
}

/** Rejects after `timeoutMs`. The work itself goes on. */
export function within<T>(timeoutMs: number, work: Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
        const timer = setTimeout(() => reject(new Error(`no answer within ${timeoutMs} ms`)), timeoutMs);
        work.then(resolve, reject).finally(() => clearTimeout(timer));
    });
}

/** Rejects when the signal aborts. The work itself goes on. */
export function unlessAborted<T>(signal: AbortSignal | undefined, work: Promise<T>): Promise<T> {
    if (!signal) return work;
    return new Promise((resolve, reject) => {
        const abort = () => reject(signal.reason);
        if (signal.aborted) abort();
        signal.addEventListener("abort", abort);
        work.then(resolve, reject).finally(() => signal.removeEventListener("abort", abort));
    });
}

export class Semaphore {
    #free: number;
    readonly #waiters: (() => void)[] = [];

    constructor(permits: number) {
        this.#free = permits;
    }

    async acquire(): Promise<void> {
        if (this.#free > 0) this.#free--;
        else await new Promise<void>((resolve) => this.#waiters.push(resolve));
    }

    /** Holds a permit while `work` runs. */
    async run<T>(work: () => Promise<T>): Promise<T> {
        await this.acquire();
        return work().finally(() => this.release());
    }

    release(): void {
        const next = this.#waiters.shift();
        if (next) next();
        else this.#free++;
    }
}
