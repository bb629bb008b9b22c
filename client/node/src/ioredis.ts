// The topologies of ioredis. The interfaces list what is used of it, so that the package need not import it.

import { addressOf, endpointOf, KnownNodes, mapped, refuseKeyPrefix } from "./topology.js";
import type { AddressMap, Connection, Endpoint, Topology } from "./topology.js";
import { within } from "./waiting.js";
import type { Key } from "./wire.js";

interface Options extends Endpoint {
    keyPrefix?: string;
    natMap?: AddressMap;
    tls?: object;
    name: string;
    sentinels?: Partial<Endpoint>[];
    sentinelUsername?: string;
    sentinelPassword?: string;
    sentinelTLS?: object;
    enableTLSForSentinelMode?: boolean;
}

interface Redis {
    isCluster: false;
    options: Options;
    duplicate(overrides: object): Redis;
    on(event: "error", listener: (error: Error) => void): void;
    connect(): Promise<void>;
    call(name: Key, args: Key[]): Promise<unknown>;
    disconnect(): void;
}

interface Cluster {
    isCluster: true;
    status: string;
    options: Pick<Options, "keyPrefix" | "natMap">;
    nodes(): Redis[];
    ping(): Promise<unknown>;
}

export type Ioredis = Redis | Cluster;

const OWN_OPTIONS = {
    lazyConnect: true,
    retryStrategy: null,
    reconnectOnError: null,
    sentinels: null,
    enableReadyCheck: false,
    enableOfflineQueue: true,
    enableAutoPipelining: false,
    // This makes `connect` wait for a reply, so a refused AUTH or SELECT is seen before the first request.
    disableClientInfo: false,
    commandTimeout: undefined,
    socketTimeout: undefined,
    disconnectTimeout: 0,
    stringNumbers: false,
    readOnly: false,
};

function connectionLike(template: Redis, overrides: object | undefined): Connection {
    const client = template.duplicate({ ...OWN_OPTIONS, ...overrides });
    return {
        open: () =>
            new Promise((resolve, reject) => {
                // Only the event has the cause of a failure.
                client.on("error", reject);
                client.connect().then(resolve, reject);
            }),
        call: (command) => client.call(command[0], command.slice(1)),
        close: () => client.disconnect(),
    };
}

function sentinelTopology(client: Redis, sentinels: Partial<Endpoint>[]): Topology {
    const { options } = client;
    const login = { username: options.sentinelUsername, password: options.sentinelPassword, tls: options.sentinelTLS };
    const tls = options.enableTLSForSentinelMode ? options.tls : undefined;

    async function ask(sentinel: Connection) {
        await sentinel.open();
        const master = await sentinel.call(["SENTINEL", "GET-MASTER-ADDR-BY-NAME", options.name]);
        if (!Array.isArray(master)) throw new Error(`the Sentinels know no master named "${options.name}"`);
        return mapped(master.join(":"), options.natMap);
    }

    return {
        async locate(_failed, timeoutMs) {
            // All are asked at once, because a hung node's Sentinel hangs too.
            const all = sentinels.map((endpoint) => connectionLike(client, { port: 26379, ...endpoint, ...login, db: 0 }));
            try {
                return await within(timeoutMs, Promise.any(all.map(ask)));
            } finally {
                for (const sentinel of all) sentinel.close();
            }
        },
        connection: (address) => connectionLike(client, { ...endpointOf(address), tls }),
    };
}

function clusterTopology(cluster: Cluster): Topology {
    const known = new KnownNodes();
    let template: Redis;
    return {
        async locate(failed, timeoutMs) {
            if (!template && cluster.status !== "ready") await within(timeoutMs, cluster.ping());
            for (const node of cluster.nodes()) {
                known.add(addressOf(node.options));
                template = node;
            }
            return known.choose(failed);
        },
        connection: (address) => connectionLike(template, endpointOf(address)),
        translate: (announced) => known.add(mapped(announced, cluster.options.natMap)),
    };
}

export function ioredisTopology(client: Ioredis): Topology {
    refuseKeyPrefix(client.options);
    if (client.isCluster) return clusterTopology(client);
    if (client.options.sentinels) return sentinelTopology(client, client.options.sentinels);
    return { locate: async () => "", connection: (address) => connectionLike(client, endpointOf(address)) };
}
