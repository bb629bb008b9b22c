// The topologies of ioredis. The interfaces list what is used of it, so that the package need not import it.

import { Names } from "./names.js";
import { addressOf, endpointOf, KnownNodes, mapped, refuseKeyPrefix } from "./topology.js";
import type { AddressMap, Connection, Endpoint, Topology } from "./topology.js";
import { within } from "./waiting.js";
import type { Key } from "./wire.js";

interface Options extends Endpoint {
    family?: number;
    path?: string;
    Connector?: unknown;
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
    stream?: { cork?(): void; uncork?(): void };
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

function connectionWith(client: Redis): Connection {
    const call = (command: Key[]) => client.call(command[0], command.slice(1));
    return {
        open: () =>
            new Promise((resolve, reject) => {
                // Only the event has the cause of a failure.
                client.on("error", reject);
                client.connect().then(resolve, reject);
            }),
        call,
        pipeline(commands) {
            // The library's own pipelines give no reply until they have all.
            client.stream?.cork?.();
            const replies = commands.map(call);
            client.stream?.uncork?.();
            return replies;
        },
        close: () => client.disconnect(),
    };
}

function connectionLike(template: Redis, names: Names, overrides: object | undefined): Connection {
    const own = { ...OWN_OPTIONS, ...overrides };
    const { tls, Connector, ...target } = { ...template.options, ...own };
    if (Connector) return connectionWith(template.duplicate(own));
    return names.connection(target, (resolved) => {
        const direct = resolved && { host: resolved.address, tls: tls && { servername: resolved.servername, ...tls } };
        return connectionWith(template.duplicate({ ...own, ...direct }));
    });
}

function sentinelTopology(client: Redis, sentinels: Partial<Endpoint>[], names: Names): Topology {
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
            const all = sentinels.map((node) => connectionLike(client, names, { port: 26379, ...node, ...login, db: 0 }));
            try {
                return await within(timeoutMs, Promise.any(all.map(ask)));
            } finally {
                for (const sentinel of all) sentinel.close();
            }
        },
        connection: (address) => connectionLike(client, names, { ...endpointOf(address), tls }),
    };
}

function clusterTopology(cluster: Cluster, names: Names): Topology {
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
        connection: (address) => connectionLike(template, names, endpointOf(address)),
        translate: (announced) => known.add(mapped(announced, cluster.options.natMap)),
    };
}

export function ioredisTopology(client: Ioredis): Topology {
    refuseKeyPrefix(client.options);
    const names = new Names();
    if (client.isCluster) return clusterTopology(client, names);
    if (client.options.sentinels) return sentinelTopology(client, client.options.sentinels, names);
    return { locate: async () => "", connection: (address) => connectionLike(client, names, endpointOf(address)) };
}
