import { type Instance, instancesOf, Membership, prefixOf, type Registration } from "./discovery.js";
import { Candidate, type Election } from "./election.js";
import { ClosedError, LockLostError, LockTimeoutError, messageOf, SessionEndedError, VersionConflictError } from "./errors.js";
import { type ConnectionState, Health } from "./health.js";
import { Heartbeats } from "./heartbeats.js";
import { type Ioredis, ioredisTopology } from "./ioredis.js";
import { type Lock, lockArguments, LockEntry, type LockOptions, type WaitOptions, type WithLockOptions } from "./lock.js";
import { type NodeRedis, nodeRedisTopology } from "./node-redis.js";
import { Entered, Reentrancy } from "./reentrancy.js";
import { Session, type SessionConfig } from "./session.js";
import type { Topology } from "./topology.js";
import { REQUEST_TIMEOUT_MS, Transport } from "./transport.js";
import { distinct, entriesOf, type Entry, entryOf, type Rows, Scope, UNTRACKED, type WriteOptions } from "./values.js";
import { within } from "./waiting.js";
import { Waits } from "./waits.js";
import { batchClauses, batchReplies, parseHolders, slotOf } from "./wire.js";
import type { Argument, BatchReply, Command, Holder, Key } from "./wire.js";

/** The longest delay of a timer. */
const TIMEOUT_MS_MAX = 2 ** 31 - 1;
/** Closing waits so long for the leaders to return. Then their locks end with the sessions. */
const CLOSE_MS = 3000;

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

function holdersOf(rows: Rows): Holder[] {
    return [...rows].flatMap(([name, { value }]) => parseHolders(name, value));
}

/** Runs `work` with a lock, and then `leave`. The work's own error takes precedence over a lost lock. */
async function holding<T>(lock: Lock, work: (lock: Lock) => T | Promise<T>, leave: () => Promise<void>): Promise<T> {
    let result: T;
    try {
        result = await work(lock);
    } catch (error) {
        await leave().catch(() => {});
        // Node's own functions wrap a signal's reason in an AbortError.
        const wasAborted = error instanceof Error && error.name === "AbortError" && lock.signal.aborted;
        throw wasAborted && error.cause === lock.signal.reason ? error.cause : error;
    }
    await leave();
    return result;
}

/**
 * Locks, configuration, discovery and exactly-once requests, on connections of its own with the settings of `client`.
 *
 * The heartbeats run on the event loop, so code that blocks it for more than half of the ttl can lose its locks.
 */
export class Coordinator implements AsyncDisposable {
    readonly #config: SessionConfig;
    readonly #sessions = new Set<Session>();
    /** The session that takes the next request of each slot. */
    readonly #sessionsBySlot = new Map<number, Session>();
    readonly #health = new Health(() => this.#config.requests.probe());
    readonly #heartbeats: Heartbeats;
    readonly #registrations = new Set<Membership>();
    readonly #elections = new Set<Candidate>();
    readonly #reentrancy = new Reentrancy();
    #closing?: Promise<void>;
    /** Set when `close` no longer waits for the leaders, which can use the coordinator until then. */
    #isClosed = false;

    constructor(client: RedisClient, options: CoordinatorOptions = {}) {
        const { ttlMs = 10_000, marginMs = ttlMs / 10, retryForMs = 30_000 } = options;
        if ([ttlMs, marginMs, retryForMs].some((value) => typeof value !== "number")) {
            throw new TypeError("ttlMs, marginMs and retryForMs must be numbers");
        }
        if (!(ttlMs >= 1000 && ttlMs <= 600_000)) throw new RangeError(`ttlMs must be from 1000 to 600000, not ${ttlMs}`);
        if (!(marginMs >= 0 && marginMs <= ttlMs / 2)) throw new RangeError("marginMs must be from 0 to half of ttlMs");
        if (!(retryForMs > 0)) throw new RangeError("retryForMs must be above 0");
        const topology = topologyOf(client);
        this.#heartbeats = new Heartbeats(ttlMs, new Transport(topology, Math.min(ttlMs / 5, REQUEST_TIMEOUT_MS), this.#health));
        const requests = new Transport(topology, REQUEST_TIMEOUT_MS, this.#health);
        this.#config = {
            ttlMs,
            marginMs,
            requests,
            waits: new Waits(requests),
            onOpen: (session) => this.#heartbeats.add(session),
            deadline: () => performance.now() + retryForMs,
        };
    }

    /** Whether the cluster serves this coordinator. While it does not, watches may be out of date. */
    get connectionState(): ConnectionState {
        return this.#health.state;
    }

    /** Yields the connection's state now, and again when it differs. It ends after "closed". */
    watchConnection({ signal }: WaitOptions = {}): AsyncGenerator<ConnectionState, void> {
        return this.#health.follow(signal);
    }

    /** Holds the lock while `work` runs, and returns its result. Throws `LockLostError` if the lock was lost meanwhile. */
    async withLock<T>(name: Key, work: (lock: Lock) => T | Promise<T>, options: WithLockOptions = {}): Promise<T> {
        if (!options.reentrant) {
            const lock = await this.lock(name, options);
            return holding(lock, work, () => lock.release());
        }
        const mode = lockArguments(options);
        const enclosing = this.#reentrancy.find(name);
        enclosing?.enter(mode);
        const entered = enclosing ?? new Entered(await this.lock(name, options), mode);
        return this.#reentrancy.within(entered, () => holding(entered.lock, work, () => entered.leave()));
    }

    /** Waits for the lock. Waiters are served in order, and an aborted one leaves the queue. */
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

    /**
     * Campaigns in the background until the election is closed, and runs `lead` each time it is elected.
     * `lead` must return when the lock's signal aborts. Whenever it returns or throws, the candidate joins the queue again.
     */
    async elect(name: Key, label: string, lead: (lock: Lock) => unknown): Promise<Election> {
        if (typeof lead !== "function") throw new TypeError("lead must be a function");
        // The caller hears of a wrong password, or of a key that is no lock. Later failures are only warnings.
        await this.holders(name);
        if (this.#closing) throw new ClosedError("the coordinator is closed");
        const candidate = new Candidate(name, (signal) => this.#acquire(name, { label, signal }, true), lead);
        this.#elections.add(candidate);
        void candidate.ended.then(() => this.#elections.delete(candidate));
        return candidate;
    }

    /** The current leader of an election. */
    async leader(name: Key): Promise<Holder | null> {
        return (await this.holders(name))[0] ?? null;
    }

    /** The current holders of a lock, without its waiters. */
    async holders(name: Key): Promise<Holder[]> {
        return holdersOf(await this.#read(name, false));
    }

    /** Yields the holders now, and again when they differ. It may skip a state that lasts only briefly. */
    async *watch(name: Key, { signal }: WaitOptions = {}): AsyncGenerator<Holder[], never> {
        return yield* distinct(new Scope(this.#config, name).follow({ deadline: this.#config.deadline(), signal }), holdersOf);
    }

    /** Runs the commands atomically and exactly once, also through a failover. Returns their replies. */
    async once(...commands: Command[]): Promise<unknown[]> {
        const clauses = batchClauses(commands);
        return batchReplies(await this.#exec(commands[0][1], clauses));
    }

    /** A configuration value with its version, or `null` if the key is absent. */
    async get(key: Key): Promise<Entry | null> {
        return entryOf(await this.#read(key, false));
    }

    /** Writes a configuration value exactly once, and returns its version. */
    async put(key: Key, value: Argument, options: WriteOptions = {}): Promise<number> {
        const [, version] = (await this.#write(key, ["CO.PUT", key, "VALUE", value], options)) as number[];
        return version;
    }

    /** Writes `change(value)`, and returns the version. Calls `change` again if another client wrote in between. */
    async update(key: Key, change: (value: string | null) => Argument | Promise<Argument>): Promise<number> {
        for (;;) {
            const entry = await this.get(key);
            if (entry?.version === UNTRACKED) {
                // This gives the key a version. It fails if the key has just been deleted.
                const [, , [reply]] = await this.#exec(key, batchClauses([["CO.PUT", key]]));
                if (reply instanceof Error && (await this.get(key))?.value === entry.value) throw reply;
                continue;
            }
            const changed = await change(entry?.value ?? null);
            try {
                return await this.put(key, changed, { ifVersion: entry?.version ?? 0 });
            } catch (error) {
                if (!(error instanceof VersionConflictError)) throw error;
            }
        }
    }

    /** Deletes a configuration value, and returns whether it existed. */
    async delete(key: Key, options: WriteOptions = {}): Promise<boolean> {
        return (await this.#write(key, ["DEL", key], options)) === 1;
    }

    /** Yields the value now, and again when it differs. It may skip a value, but never the last one. */
    async *watchValue(key: Key, { signal }: WaitOptions = {}): AsyncGenerator<Entry | null, never> {
        const states = new Scope(this.#config, key).follow({ deadline: this.#config.deadline(), signal }, { seesPlainWrites: true });
        return yield* distinct(states, entryOf);
    }

    /** The values that `put` has written under a prefix, by key. It needs a hash tag, as in `{app}flags/`. */
    async getPrefix(prefix: Key): Promise<Map<string, Entry>> {
        return entriesOf(await this.#read(prefix, true));
    }

    /** Yields the result of `getPrefix` now, and again when it differs. */
    async *watchPrefix(prefix: Key, { signal }: WaitOptions = {}): AsyncGenerator<Map<string, Entry>, never> {
        return yield* distinct(this.#followPrefix(prefix, signal), entriesOf);
    }

    /** Lists an instance of a service until the registration is closed. It replaces an instance with the same id. */
    async register(service: string, id: string, value: Argument): Promise<Registration> {
        if (typeof id !== "string" || !id) throw new TypeError("the id of an instance must be a string that is not empty");
        const key = `${prefixOf(service)}${id}`;
        if (this.#isClosed) throw new ClosedError("the coordinator is closed");
        const membership = new Membership(key, () => new Session(key, this.#config, () => {}));
        this.#registrations.add(membership);
        membership.signal.addEventListener("abort", () => this.#registrations.delete(membership));
        try {
            await membership.update(value);
        } catch (error) {
            await membership.close();
            throw error;
        }
        void membership.keep(new Scope(this.#config, key));
        return membership;
    }

    /** The live instances of a service, the longest-standing first. */
    async instances(service: string): Promise<Instance[]> {
        const prefix = prefixOf(service);
        return instancesOf(prefix, await this.#read(prefix, true));
    }

    /** Yields the instances now, and again when they differ. */
    async *watchInstances(service: string, { signal }: WaitOptions = {}): AsyncGenerator<Instance[], never> {
        const prefix = prefixOf(service);
        return yield* distinct(this.#followPrefix(prefix, signal), (rows) => instancesOf(prefix, rows));
    }

    /**
     * Ends all locks, elections and registrations, and closes the connections. The user's client stays open.
     * It first waits up to 3 s for the leaders of its elections to return.
     */
    close(): Promise<void> {
        for (const candidate of this.#elections) candidate.stop();
        return (this.#closing ??= this.#close());
    }

    [Symbol.asyncDispose](): Promise<void> {
        return this.close();
    }

    async #close(): Promise<void> {
        const leaving = [...this.#elections].map((candidate) => candidate.close());
        if (leaving.length > 0) await within(CLOSE_MS, Promise.all(leaving)).catch(() => {});
        this.#isClosed = true;
        await Promise.all([...this.#registrations, ...this.#sessions].map((each) => each.close()));
        this.#config.requests.close();
        this.#config.waits.close();
        this.#heartbeats.close();
        this.#health.close();
    }

    async #acquire(name: Key, options: LockOptions, waits: boolean): Promise<LockEntry | null> {
        const { timeoutMs } = options;
        if (timeoutMs !== undefined && !(timeoutMs > 0 && timeoutMs <= TIMEOUT_MS_MAX)) {
            throw new RangeError(`timeoutMs must be from 1 to ${TIMEOUT_MS_MAX}; tryLock does not wait`);
        }
        let attempt: { entry: LockEntry; session: Session };
        const timeout = new AbortController();
        const giveUp = () => {
            const { entry, session } = attempt;
            const { requests } = this.#config;
            const silence = entry.wasAccepted ? undefined : new Error("the server has not answered");
            const cause = requests.outages.get(session.slot) ?? session.heartbeatFailure ?? this.#config.waits.failure ?? silence;
            const why = `the lock "${name}" was not granted within ${timeoutMs} ms`;
            timeout.abort(cause ? new LockTimeoutError(`${why}: ${messageOf(cause)}`, { cause }) : new LockTimeoutError(why));
        };
        const timer = timeoutMs === undefined ? undefined : setTimeout(giveUp, timeoutMs);
        const signal = timer ? AbortSignal.any([timeout.signal, options.signal ?? []].flat()) : options.signal;
        try {
            return await this.#inSession(name, async (session) => {
                const entry = new LockEntry(session, name);
                attempt = { entry, session };
                return (await entry.acquire({ ...options, signal }, waits)) ? entry : null;
            });
        } finally {
            clearTimeout(timer);
        }
    }

    #read(key: Key, isPrefix: boolean): Promise<Rows> {
        return new Scope(this.#config, key, { isPrefix }).read({ deadline: this.#config.deadline() });
    }

    #followPrefix(prefix: Key, signal: AbortSignal | undefined): AsyncGenerator<Rows, never> {
        return new Scope(this.#config, prefix, { isPrefix: true }).follow({ deadline: this.#config.deadline(), signal });
    }

    #exec(key: Argument, clauses: Command): Promise<BatchReply> {
        const deadline = this.#config.deadline();
        return this.#inSession(key, (session) => session.exec(key, clauses, { deadline }));
    }

    async #write(key: Key, command: Command, { ifVersion }: WriteOptions): Promise<unknown> {
        if (ifVersion === UNTRACKED) throw new RangeError(`the key "${key}" has no version until put or update has written it`);
        const condition = ifVersion === undefined ? [] : ["IF", key, "VERSION", ifVersion];
        const [hasRun, , replies] = await this.#exec(key, [...condition, ...batchClauses([command])]);
        if (!hasRun) throw new VersionConflictError(`the key "${key}" does not have version ${ifVersion}; nothing was written`);
        if (replies[0] instanceof Error) throw replies[0];
        return replies[0];
    }

    /**
     * There is one session per slot of the name, also in an unsharded database, which may be sharded later.
     * A full session is replaced. It lasts until its last entry is gone.
     */
    #sessionFor(key: Argument): Session {
        const slot = slotOf(key);
        const current = this.#sessionsBySlot.get(slot);
        if (current && !current.isFull) return current;
        const session = new Session(key, this.#config, () => {
            this.#sessions.delete(session);
            if (this.#sessionsBySlot.get(slot) === session) this.#sessionsBySlot.delete(slot);
        });
        this.#sessions.add(session);
        this.#sessionsBySlot.set(slot, session);
        return session;
    }

    async #inSession<T>(key: Argument, work: (session: Session) => Promise<T>): Promise<T> {
        while (!this.#isClosed) {
            try {
                return await work(this.#sessionFor(key));
            } catch (error) {
                // The caller has held and written nothing yet, so it can start again in a new session.
                if (!(error instanceof SessionEndedError)) throw error;
            }
        }
        throw new ClosedError("the coordinator is closed");
    }
}
