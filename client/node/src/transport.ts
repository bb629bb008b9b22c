// Sends requests to the right node on the package's own connections, with timeouts and retries.

import { setTimeout as sleep } from "node:timers/promises";

import { ClosedError, codeOf, isOutage, messageOf, NEEDS_CAROUSEL, NotCarouselError, SessionEndedError, UnavailableError } from "./errors.js";
import { GRACE_MS, type Health } from "./health.js";
import type { Address, Connection, Topology } from "./topology.js";
import { Semaphore, unlessAborted, within } from "./waiting.js";
import { type Command, encode, type Key, slotOf } from "./wire.js";

export const REQUEST_TIMEOUT_MS = 3000;
export const RETRY_PAUSE_MS = 100;
/** A blocked request is repeated this often. Otherwise a hung node would look like a lock that is still taken. */
export const BLOCK_MS = 2000;
/** Per node, not counting the connections of blocked requests. */
const CONNECTIONS_MAX = 8;
/**
 * Per node. Further sessions wait outside the queue for connections. Otherwise a burst of calls would open all its
 * sessions before it used any, and their heartbeats would crowd out those of the held locks.
 */
const OPENINGS_MAX = 4;
/** Per node. The reads of many watches leave the other connections to the application's calls. */
const BACKGROUND_MAX = 4;
/** Each failing read of a watch adds this to the pause of all. Otherwise their retries would delay the heartbeats. */
const BACKGROUND_PAUSE_MS = 0.5;
/** Per node. Otherwise the handshakes of many waiters that reconnect at once would delay the heartbeats. */
const HANDSHAKES_MAX = 4;
export const REDIRECTIONS_MAX = 5;

/** A command that is safe to repeat. Its first argument is the key that routes it. */
export class Request {
    readonly command: Key[];
    readonly blocks: boolean;
    /** Whether a watch or a waiter sends it. There may be thousands of those at once. */
    readonly isBackground: boolean;
    readonly slot: number;
    /** The attempts that were sent and not clearly refused. Each of them may have taken effect. */
    attemptsInDoubt = 0;

    constructor(command: Command, { blocks = false, isBackground = false } = {}) {
        this.command = (blocks ? [...command, "BLOCK", BLOCK_MS] : command).map(encode);
        this.blocks = blocks;
        this.isBackground = isBackground;
        this.slot = slotOf(command[1]);
    }
}

export interface Limits {
    /** No attempt starts after this value of `performance.now()`. */
    deadline?: number;
    signal?: AbortSignal;
}

/** Whether a node has refused the request itself, and not the connection. */
function isAnswer(error: unknown): boolean {
    const code = codeOf(error);
    return error instanceof SessionEndedError || (code !== undefined && code !== "NOAUTH" && code !== "WRONGPASS");
}

/** The connections to one node. Each carries one request or one pipeline at a time. */
class Pool {
    readonly #connect: () => Connection;
    readonly #timeoutMs: number;
    readonly #idle: Connection[] = [];
    readonly #limit = new Semaphore(CONNECTIONS_MAX);
    readonly #openings = new Semaphore(OPENINGS_MAX);
    readonly #background = new Semaphore(BACKGROUND_MAX);
    readonly #handshakes = new Semaphore(HANDSHAKES_MAX);
    #isClosed = false;

    constructor(connect: () => Connection, timeoutMs: number) {
        this.#connect = connect;
        this.#timeoutMs = timeoutMs;
    }

    async send(request: Request, isAsking: boolean): Promise<unknown> {
        if (request.blocks) return this.#exchange(request, isAsking);
        const inTurn = () => this.#limit.run(() => this.#exchange(request, isAsking));
        if (request.isBackground) return this.#background.run(inTurn);
        return request.command[0] === "CO.OPEN" ? this.#openings.run(inTurn) : inTurn();
    }

    async pipeline(commands: Key[][], replies: unknown[]): Promise<void> {
        const connection = this.#idle.pop() ?? (await this.open());
        const read = async () => {
            const all = connection.pipeline(commands).map((reply) => reply.catch((error: unknown) => error));
            for (const next of all) {
                const reply = await next;
                if (reply instanceof Error && !codeOf(reply)) throw reply;
                replies.push(reply);
            }
        };
        try {
            await within(this.#timeoutMs, read());
        } catch (error) {
            connection.noteFailure?.();
            connection.close();
            throw error;
        }
        if (replies.every((reply) => reply instanceof Error && isOutage(reply))) connection.noteFailure?.();
        this.#giveBack(connection);
    }

    close(): void {
        this.#isClosed = true;
        for (const connection of this.#idle.splice(0)) connection.close();
    }

    async #exchange(request: Request, isAsking: boolean): Promise<unknown> {
        const connection = this.#idle.pop() ?? (await this.open());
        let wasSent = false;
        let isReusable = true;
        try {
            if (isAsking) await within(this.#timeoutMs, connection.call(["ASKING"]));
            wasSent = true;
            return await within(this.#timeoutMs + (request.blocks ? BLOCK_MS : 0), connection.call(request.command));
        } catch (error) {
            if (wasSent && isOutage(error)) request.attemptsInDoubt++;
            if (isOutage(error)) connection.noteFailure?.();
            isReusable = wasSent && !isOutage(error);
            throw error;
        } finally {
            if (isReusable) this.#giveBack(connection);
            else connection.close();
        }
    }

    /** A new connection, which the caller closes. */
    open(): Promise<Connection> {
        return this.#handshakes.run(async () => {
            if (this.#isClosed) throw new Error("the node has failed another request");
            const connection = this.#connect();
            try {
                await within(this.#timeoutMs, connection.open());
                return connection;
            } catch (error) {
                connection.close();
                throw error;
            }
        });
    }

    #giveBack(connection: Connection): void {
        if (!this.#isClosed && this.#idle.length < CONNECTIONS_MAX) this.#idle.push(connection);
        else connection.close();
    }
}

export class Transport {
    readonly timeoutMs: number;
    readonly health: Health;
    /** By slot: what redirections have taught. The other slots go to the default node. */
    readonly routes = new Map<number, Address>();
    /** By slot: why the last attempt has failed, until one succeeds. */
    readonly outages = new Map<number, unknown>();
    readonly #topology: Topology;
    readonly #pools = new Map<Address, Pool>();
    #default?: Promise<Address>;
    #failed?: Address;
    /** The key of the last request that was served. */
    #probeKey: Key = "carousel-coordination";
    #pausingInBackground = 0;
    #isClosed = false;

    constructor(topology: Topology, timeoutMs: number, health: Health) {
        this.health = health;
        this.#topology = topology;
        this.timeoutMs = timeoutMs;
    }

    /** Repeats the request through outages. */
    async call<T>(request: Request, limits: Limits = {}): Promise<T> {
        try {
            return (await this.#repeat(request, limits)) as T;
        } finally {
            this.health.noteEnd(request);
        }
    }

    /** Sends the commands once. Appends each reply as it arrives, and an error reply as an `Error`. */
    pipeline(address: Address, commands: Key[][], replies: unknown[]): Promise<void> {
        return this.#withPool(address, (pool) => pool.pipeline(commands, replies));
    }

    /** Sends a request that has no effect, so that `health` learns its outcome. */
    probe(): Promise<unknown> {
        return this.call(new Request(["EXISTS", this.#probeKey]), { deadline: performance.now() + GRACE_MS });
    }

    /** Gives `work` a connection to the default node for itself. After an outage, the next one avoids that node. */
    async withOwnConnection(work: (connection: Connection) => Promise<void>): Promise<void> {
        await this.#withPool(await this.defaultNode(), async (pool) => {
            const connection = await pool.open();
            try {
                await work(connection);
            } catch (error) {
                if (isOutage(error)) connection.noteFailure?.();
                throw error;
            } finally {
                connection.close();
            }
        });
    }

    defaultNode(): Promise<Address> {
        this.#checkOpen();
        this.#default ??= this.#topology.locate(this.#failed, this.timeoutMs).catch((error) => {
            this.#default = undefined;
            throw error;
        });
        return this.#default;
    }

    targetOf(redirection: unknown, key: Key): Address {
        const target = messageOf(redirection).split(" ")[2];
        return this.#topology.translate?.(target, key) ?? target;
    }

    /** Makes the slots without a route look for another node. */
    avoid(address: Address | undefined): void {
        this.#default = undefined;
        this.#failed = address;
    }

    close(): void {
        this.#isClosed = true;
        for (const pool of this.#pools.values()) pool.close();
    }

    #checkOpen(): void {
        if (this.#isClosed) throw new ClosedError("the coordinator is closed");
    }

    async #repeat(request: Request, { deadline = Infinity, signal }: Limits): Promise<unknown> {
        let cause: unknown = new Error("timed out");
        while (performance.now() < deadline) {
            signal?.throwIfAborted();
            try {
                const reply = await unlessAborted(signal, this.#attempt(request));
                this.outages.delete(request.slot);
                this.#probeKey = request.command[1];
                this.health.noteSuccess(request);
                return reply;
            } catch (error) {
                signal?.throwIfAborted();
                // Above `maxmemory`, a node refuses even the repeat of a request that it has accepted.
                const isRepeat = request.blocks || request.attemptsInDoubt > 0;
                if (!(isOutage(error) || (isRepeat && codeOf(error) === "OOM"))) {
                    if (isAnswer(error)) this.health.noteSuccess(request);
                    throw error;
                }
                cause = error;
                this.outages.set(request.slot, error);
                this.health.noteFailure(request);
            }
            await this.#pause(request, signal);
        }
        throw new UnavailableError(`no node served the request in time: ${messageOf(cause)}`, { cause });
    }

    async #pause(request: Request, signal: AbortSignal | undefined): Promise<void> {
        if (!request.isBackground) return sleep(RETRY_PAUSE_MS);
        this.#pausingInBackground++;
        const pause = sleep(RETRY_PAUSE_MS + this.#pausingInBackground * BACKGROUND_PAUSE_MS);
        await unlessAborted(signal, pause).finally(() => this.#pausingInBackground--);
    }

    /** Sends the request once, and follows its redirections. */
    async #attempt(request: Request): Promise<unknown> {
        let address = this.routes.get(request.slot) ?? (await this.defaultNode());
        let isAsking = false;
        for (let redirections = 0; redirections < REDIRECTIONS_MAX; redirections++) {
            try {
                return await this.#withPool(address, (pool) => pool.send(request, isAsking));
            } catch (cause) {
                const code = codeOf(cause);
                if (code === "NOSESSION") throw new SessionEndedError("the session has ended", { cause });
                if (/^ERR unknown command .CO\./i.test(messageOf(cause))) {
                    throw new NotCarouselError(NEEDS_CAROUSEL, { cause });
                }
                if (code !== "MOVED" && code !== "ASK") throw cause;
                address = this.targetOf(cause, request.command[1]);
                isAsking = code === "ASK";
                if (!isAsking) this.routes.set(request.slot, address);
            }
        }
        throw new Error("too many redirections");
    }

    /** After an outage in `work`, the node's connections and routes are dropped. */
    async #withPool<T>(address: Address, work: (pool: Pool) => Promise<T>): Promise<T> {
        this.#checkOpen();
        const pool = this.#pools.get(address) ?? new Pool(() => this.#topology.connection(address), this.timeoutMs);
        this.#pools.set(address, pool);
        try {
            return await work(pool);
        } catch (error) {
            if (isOutage(error) && this.#pools.get(address) === pool) {
                for (const [slot, node] of this.routes) if (node === address) this.routes.delete(slot);
                this.avoid(address);
                this.#pools.delete(address);
                pool.close();
            }
            throw error;
        }
    }
}
