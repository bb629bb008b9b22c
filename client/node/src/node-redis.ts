// The topologies of node-redis. The interfaces list what is used of it, so that the package need not import it.

import { addressOf, endpointOf, KnownNodes, mapped, refuseKeyPrefix } from "./topology.js";
import type { Address, AddressMap, Connection, Endpoint, Topology } from "./topology.js";
import { within } from "./waiting.js";
import type { Key } from "./wire.js";

interface Client {
    isOpen: boolean;
    options?: { socket?: object; keyPrefix?: unknown };
    duplicate(overrides: object): Client;
    on(event: "error", listener: () => void): void;
    connect(): Promise<unknown>;
    sendCommand(command: Key[]): Promise<unknown>;
    destroy(): void;
}

interface Cluster {
    isOpen: boolean;
    masters: Endpoint[];
    replicas: Endpoint[];
    _options: { nodeAddressMap?: AddressMap; keyPrefix?: unknown };
    nodeClient(node: Endpoint): Client | Promise<Client>;
}

interface Sentinel {
    isOpen: boolean;
    _keyPrefix?: unknown;
    getMasterNode(): Endpoint | undefined;
    _execute<T>(isReadonly: boolean, use: (master: Client) => Promise<T>): Promise<T>;
}

export type NodeRedis = Client | Cluster | Sentinel;

const OWN_OPTIONS = {
    // The library has already copied the parts of the URL into the other options.
    url: undefined,
    commandOptions: undefined,
    clientSideCache: undefined,
    pingInterval: undefined,
    maintNotifications: "disabled",
    readonly: false,
};

function connectionLike(template: Client, address: Address): Connection {
    const closing = new AbortController();
    const own = { reconnectStrategy: false, socketTimeout: undefined, signal: closing.signal };
    const socket = { ...template.options?.socket, ...endpointOf(address), ...own };
    const client = template.duplicate({ ...OWN_OPTIONS, socket });
    // A failure also rejects the call that it hits.
    client.on("error", () => {});
    return {
        open: () => client.connect(),
        call: (command) => client.sendCommand(command),
        close() {
            if (client.isOpen) client.destroy();
            // `destroy` misses a socket that is still connecting.
            closing.abort();
        },
    };
}

/** The library keeps the Sentinels' addresses and credentials private, so the user's client has to find the master. */
function sentinelTopology(sentinel: Sentinel): Topology {
    refuseKeyPrefix({ keyPrefix: sentinel._keyPrefix });
    const known = new KnownNodes();
    let template: Client;
    return {
        async locate(failed, timeoutMs) {
            template ??= await within(timeoutMs, sentinel._execute(false, async (master) => master));
            const master = sentinel.getMasterNode();
            // A former master still serves all keys.
            return master ? known.add(addressOf(master)) : known.choose(failed);
        },
        connection: (address) => connectionLike(template, address),
    };
}

function clusterTopology(cluster: Cluster): Topology {
    refuseKeyPrefix(cluster._options);
    const known = new KnownNodes();
    const translate = (announced: Address) => known.add(mapped(announced, cluster._options.nodeAddressMap));
    let template: Client;
    return {
        async locate(failed, timeoutMs) {
            template ??= await within(timeoutMs, Promise.any(cluster.masters.map((node) => cluster.nodeClient(node))));
            for (const node of [...cluster.masters, ...cluster.replicas]) translate(addressOf(node));
            return known.choose(failed);
        },
        connection: (address) => connectionLike(template, address),
        translate,
    };
}

export function nodeRedisTopology(client: NodeRedis): Topology {
    if ("getMasterNode" in client || "masters" in client) {
        if (!client.isOpen) throw new TypeError("call the client's connect() before you create a Coordinator");
        return "masters" in client ? clusterTopology(client) : sentinelTopology(client);
    }
    refuseKeyPrefix(client.options);
    return { locate: async () => "", connection: (address) => connectionLike(client, address) };
}
