// Sends requests to the right node on the package's own connections, with timeouts and retries.

import { setTimeout as sleep } from "node:timers/promises";

import { ClosedError, codeOf, isOutage, messageOf, NotCarouselError, SessionEndedError, UnavailableError } from "./errors.js";
import type { Address, Connection, Topology } from "./topology.js";
import { Semaphore, unlessAborted, within } from "./waiting.js";
import { type Command, encode, type Key, slotOf } from "./wire.js";

export const REQUEST_TIMEOUT_MS = 3000;
export const RETRY_PAUSE_MS = 100;
/** A blocked request is repeated this often. Otherwise a hung node would look like a lock that is still taken. */
const BLOCK_MS = 2000;
/** Per node, not counting the connections of blocked requests. */
const CONNECTIONS_MAX = 8;
/**
 * Per node. Further sessions wait outside the queue for connections. Otherwise a burst of calls would open all its
 * sessions before it used any, and their heartbeats would crowd out those of the held locks.
 */
const OPENINGS_MAX = 4;
/** Per node. Otherwise the handshakes of many waiters that reconnect at once would delay the heartbeats. */
const HANDSHAKES_MAX = 4;
export const REDIRECTIONS_MAX = 5;

/** A command that is safe to repeat. Its first argument is the key that routes it. */
export class Request {
    readonly command: Key[];
    readonly blocks: boolean;
    readonly slot: number;
    /** The attempts that were sent and not clearly refused. Each of them may have taken effect. */
    attemptsInDoubt = 0;

    constructor(command: Command, { blocks = false } = {}) {
        this.command = (blocks ? [...command, "BLOCK", BLOCK_MS] : command).map(encode);
        this.blocks = blocks;
        this.slot = slotOf(command[1]);
    }
}

export interface Limits {
    /** No attempt starts after this value of `performance.now()`. */
    deadline?: number;
    signal?: AbortSignal;
}

/** The connections to one node. Each carries one request or one pipeline at a time. */
class Pool {
    readonly #connect: () => Connection;
    readonly #timeoutMs: number;
    readonly #idle: Connection[] = [];
    readonly #limit = new Semaphore(CONNECTIONS_MAX);
    readonly #openings = new Semaphore(OPENINGS_MAX);
    readonly #handshakes = new Semaphore(HANDSHAKES_MAX);
    #isClosed = false;

    constructor(connect: () => Connection, timeoutMs: number) {
        this.#connect = connect;
        this.#timeoutMs = timeoutMs;
    }

    async send(request: Request, isAsking: boolean): Promise<unknown> {
        if (request.blocks) return this.#exchange(request, isAsking);
        const inTurn = () => this.#limit.run(() => this.#exchange(request, isAsking));
        return request.command[0] === "CO.OPEN" ? this.#openings.run(inTurn) : inTurn();
    }

    async pipeline(commands: Key[][], replies: unknown[]): Promise<void> {
        const connection = this.#idle.pop() ?? (await this.#open());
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
            connection.close();
            throw error;
        }
        this.#giveBack(connection);
    }

    close(): void {
        this.#isClosed = true;
        for (const connection of this.#idle.splice(0)) connection.close();
    }

    async #exchange(request: Request, isAsking: boolean): Promise<unknown> {
        const connection = this.#idle.pop() ?? (await this.#open());
        let wasSent = false;
        let isReusable = true;
        try {
            if (isAsking) await within(this.#timeoutMs, connection.call(["ASKING"]));
            wasSent = true;
            return await within(this.#timeoutMs + (request.blocks ? BLOCK_MS : 0), connection.call(request.command));
        } catch (error) {
            if (wasSent && isOutage(error)) request.attemptsInDoubt++;
            isReusable = wasSent && !isOutage(error);
            throw error;
        } finally {
            if (isReusable) this.#giveBack(connection);
            else connection.close();
        }
    }

    #open(): Promise<Connection> {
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
    /** By slot: what redirections have taught. The other slots go to the default node. */
    readonly routes = new Map<number, Address>();
    /** By slot: why the last attempt has failed, until one succeeds. */
    readonly outages = new Map<number, unknown>();
    readonly #topology: Topology;
    readonly #pools = new Map<Address, Pool>();
    #default?: Promise<Address>;
    #failed?: Address;
    #isClosed = false;

    constructor(topology: Topology, timeoutMs: number) {
        this.#topology = topology;
        this.timeoutMs = timeoutMs;
    }

    /** Repeats the request through outages. */
    async call<T>(request: Request, { deadline = Infinity, signal }: Limits = {}): Promise<T> {
        let cause: unknown = new Error("timed out");
        while (performance.now() < deadline) {
            signal?.throwIfAborted();
            try {
                const reply = await unlessAborted(signal, this.#attempt(request));
                this.outages.delete(request.slot);
                return reply as T;
            } catch (error) {
                signal?.throwIfAborted();
                // Above `maxmemory`, a node refuses even the repeat of a request that it has accepted.
                const isRepeat = request.blocks || request.attemptsInDoubt > 0;
                if (!(isOutage(error) || (isRepeat && codeOf(error) === "OOM"))) throw error;
                cause = error;
                this.outages.set(request.slot, error);
            }
            await sleep(RETRY_PAUSE_MS);
        }
        throw new UnavailableError(`no node served the request in time: ${messageOf(cause)}`, { cause });
    }

    /** Sends the commands once. Appends each reply as it arrives, and an error reply as an `Error`. */
    pipeline(address: Address, commands: Key[][], replies: unknown[]): Promise<void> {
        return this.#withPool(address, (pool) => pool.pipeline(commands, replies));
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
                    throw new NotCarouselError("this package needs Carousel: the server has no CO.* commands", { cause });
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
