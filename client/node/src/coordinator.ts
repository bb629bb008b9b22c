import { ClosedError, codeOf, LockLostError, SessionEndedError } from "./errors.js";
import { type Ioredis, ioredisTopology } from "./ioredis.js";
import { type Lock, LockEntry, type LockOptions, type WaitOptions } from "./lock.js";
import { type NodeRedis, nodeRedisTopology } from "./node-redis.js";
import { Session, type SessionConfig } from "./session.js";
import type { Topology } from "./topology.js";
import { Request, REQUEST_TIMEOUT_MS, Transport } from "./transport.js";
import { batchClauses, batchReplies, parseHolders, slotOf } from "./wire.js";
import type { Argument, Command, GetReply, Holder, Key } from "./wire.js";

/** `Redis` or `Cluster` of ioredis, or the result of node-redis's `createClient`, `createSentinel` or `createCluster`. */
export type RedisClient = { duplicate: unknown } | { getMasterNode: unknown };

export interface CoordinatorOptions {
    /** The server frees this process's locks after so long without a heartbeat. From 1,000 to 600,000; default 10,000. */
    ttlMs?: number;
    /** A holder is told this long before that can happen. The default is a tenth of the ttl. */
    marginMs?: number;
    /** How long a request is repeated while no node serves it. The default is 30,000. */
    retryForMs?: number;
}

function topologyOf(client: object): Topology {
    if (!("duplicate" in Object(client) || "getMasterNode" in Object(client))) {
        throw new TypeError("expected a client of ioredis or node-redis: for one address, for Sentinel or for a cluster");
    }
    return "isCluster" in client ? ioredisTopology(client as Ioredis) : nodeRedisTopology(client as NodeRedis);
}

/**
 * Takes locks and runs exactly-once requests, on connections of its own with the settings of `client`.
 *
 * The heartbeats run on the event loop, so code that blocks it for more than half of the ttl can lose its locks.
 */
export class Coordinator implements AsyncDisposable {
    readonly #config: SessionConfig;
    readonly #sessions = new Map<number, Session>();
    #closing?: Promise<void>;

    constructor(client: RedisClient, options: CoordinatorOptions = {}) {
        const { ttlMs = 10_000, marginMs = ttlMs / 10, retryForMs = 30_000 } = options;
        if ([ttlMs, marginMs, retryForMs].some((value) => typeof value !== "number")) {
            throw new TypeError("ttlMs, marginMs and retryForMs must be numbers");
        }
        if (!(ttlMs >= 1000 && ttlMs <= 600_000)) throw new RangeError(`ttlMs must be from 1000 to 600000, not ${ttlMs}`);
        if (!(marginMs >= 0 && marginMs <= ttlMs / 2)) throw new RangeError("marginMs must be from 0 to half of ttlMs");
        if (!(retryForMs > 0)) throw new RangeError("retryForMs must be above 0");
        const topology = topologyOf(client);
        this.#config = {
            ttlMs,
            marginMs,
            requests: new Transport(topology, REQUEST_TIMEOUT_MS),
            heartbeats: new Transport(topology, Math.min(ttlMs / 5, REQUEST_TIMEOUT_MS)),
            deadline: () => performance.now() + retryForMs,
        };
    }

    /** Holds the lock while `work` runs, and returns its result. Throws `LockLostError` if the lock was lost meanwhile. */
    async withLock<T>(name: Key, work: (lock: Lock) => T | Promise<T>, options?: LockOptions): Promise<T> {
        const lock = await this.lock(name, options);
        let result: T;
        try {
            result = await work(lock);
        } catch (error) {
            await lock.release().catch(() => {});
            // Node's own functions wrap a signal's reason in an AbortError.
            const wasAborted = error instanceof Error && error.name === "AbortError" && error.cause === lock.signal.reason;
            throw wasAborted ? error.cause : error;
        }
        await lock.release();
        return result;
    }

    /** Waits for the lock. Waiters are served in order, and an aborted one leaves the queue. It is not reentrant. */
    async lock(name: Key, options: LockOptions = {}): Promise<Lock> {
        const lock = await this.#acquire(name, options, true);
        if (!lock) throw new LockLostError(`another client has removed this waiter from the queue of "${name}"`);
        return lock;
    }

    /** Takes the lock if that needs no waiting. */
    tryLock(name: Key, options: LockOptions = {}): Promise<Lock | null> {
        return this.#acquire(name, options, false);
    }

    /** Waits to be elected, and leads while `lead` runs. Others see `label`, such as this process's address. */
    campaign<T>(name: Key, label: string, lead: (lock: Lock) => T | Promise<T>, options?: WaitOptions): Promise<T> {
        return this.withLock(name, lead, { label, signal: options?.signal });
    }

    /** The current leader of an election. */
    async leader(name: Key): Promise<Holder | null> {
        return (await this.holders(name))[0] ?? null;
    }

    /** The current holders of a lock, without its waiters. */
    async holders(name: Key): Promise<Holder[]> {
        const { requests, deadline } = this.#config;
        return parseHolders(await requests.call(new Request(["CO.GET", name]), { deadline: deadline() }));
    }

    /** Yields the holders now, and again when they differ. It may skip a state that lasts only briefly. */
    async *watch(name: Key, { signal }: WaitOptions = {}): AsyncGenerator<Holder[], never> {
        const { requests, deadline } = this.#config;
        const read = new Request(["CO.GET", name]);
        let reply = await requests.call<GetReply>(read, { deadline: deadline(), signal });
        let knownTokens: string | undefined;
        for (;;) {
            const holders = parseHolders(reply);
            const tokens = holders.map(({ token }) => token).join();
            if (tokens !== knownTokens) yield holders;
            knownTokens = tokens;
            await this.#waitForChange(name, reply[0], signal);
            reply = await requests.call(read, { signal });
        }
    }

    /** Runs the commands atomically and exactly once, also through a failover. Returns their replies. */
    async once(...commands: Command[]): Promise<unknown[]> {
        const clauses = batchClauses(commands);
        const key = commands[0][1];
        const deadline = this.#config.deadline();
        return batchReplies(await this.#inSession(key, (session) => session.exec(key, clauses, deadline)));
    }

    /** Releases all locks and closes the coordinator's connections. The user's client stays open. */
    close(): Promise<void> {
        this.#closing ??= Promise.all([...this.#sessions.values()].map((session) => session.close())).then(() => {
            this.#config.requests.close();
            this.#config.heartbeats.close();
        });
        return this.#closing;
    }

    [Symbol.asyncDispose](): Promise<void> {
        return this.close();
    }

    #acquire(name: Key, options: LockOptions, waits: boolean): Promise<Lock | null> {
        return this.#inSession(name, async (session) => {
            const entry = new LockEntry(session, name);
            return (await entry.acquire(options, waits)) ? entry : null;
        });
    }

    async #waitForChange(name: Key, cursor: number, signal: AbortSignal | undefined): Promise<void> {
        try {
            let events: unknown[] = [];
            while (events.length === 0) {
                const request = new Request(["CO.WATCH", name, cursor], { blocks: true });
                [cursor, events] = await this.#config.requests.call<[number, unknown[]]>(request, { signal });
            }
        } catch (error) {
            if (codeOf(error) !== "COMPACTED") throw error;
        }
    }

    /** There is one session per slot of the name, also in an unsharded database, which may be sharded later. */
    async #inSession<T>(key: Argument, work: (session: Session) => Promise<T>): Promise<T> {
        const slot = slotOf(key);
        while (!this.#closing) {
            const session = this.#sessions.get(slot) ?? new Session(key, this.#config, () => this.#sessions.delete(slot));
            this.#sessions.set(slot, session);
            try {
                return await work(session);
            } catch (error) {
                // The caller has held and written nothing yet, so it can start again in a new session.
                if (!(error instanceof SessionEndedError)) throw error;
            }
        }
        throw new ClosedError("the coordinator is closed");
    }
}
