// The topologies of node-redis. The interfaces list what is used of it, so that the package need not import it.

import { Names } from "./names.js";
import { addressOf, endpointOf, KnownNodes, refuseKeyPrefix } from "./topology.js";
import type { Address, Connection, Endpoint, Topology } from "./topology.js";
import { within } from "./waiting.js";
import type { Key } from "./wire.js";

interface Client {
    isOpen: boolean;
    options?: { socket?: Partial<Endpoint> & { tls?: boolean; servername?: string }; keyPrefix?: unknown };
    duplicate(overrides: object): Client;
    on(event: "error", listener: () => void): void;
    connect(): Promise<unknown>;
    sendCommand(command: Key[]): Promise<unknown>;
    destroy(): void;
}

interface ClusterNode extends Endpoint {
    client?: Client;
}

interface Cluster {
    isOpen: boolean;
    /** Every version with the option `keyPrefix` has this getter, and no public one. */
    _keyPrefix?: unknown;
    masters: ClusterNode[];
    nodeByAddress: Map<Address, ClusterNode>;
    nodeClient(node: ClusterNode): Client | Promise<Client>;
    sendCommand(firstKey: Key, isReadonly: boolean, command: Key[]): Promise<unknown>;
}

interface Sentinel {
    isOpen: boolean;
    _keyPrefix?: unknown;
    getMasterNode(): Endpoint | undefined;
    /** All versions have it. Nothing public gives the options of a connection to the master. */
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

function connectionLike(template: Client, names: Names, address: Address): Connection {
    const socket = { ...template.options?.socket, ...endpointOf(address) };
    return names.connection(socket, (resolved) => {
        const identity = resolved && socket.tls && { servername: socket.servername ?? resolved.servername };
        return connectionWith(template, { ...socket, ...(resolved && { host: resolved.address }), ...identity });
    });
}

function connectionWith(template: Client, target: object): Connection {
    const closing = new AbortController();
    const socket = { ...target, reconnectStrategy: false, socketTimeout: undefined, signal: closing.signal };
    const client = template.duplicate({ ...OWN_OPTIONS, socket });
    // A failure also rejects the call that it hits.
    client.on("error", () => {});
    return {
        open: () => client.connect(),
        call: (command) => client.sendCommand(command),
        // The library writes the commands of one turn of the event loop together.
        pipeline: (commands) => commands.map((command) => client.sendCommand(command)),
        close() {
            if (client.isOpen) client.destroy();
            // `destroy` misses a socket that is still connecting.
            closing.abort();
        },
    };
}

/** The library keeps the Sentinels' addresses and credentials private, so the user's client has to find the master. */
function sentinelTopology(sentinel: Sentinel, names: Names): Topology {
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
        connection: (address) => connectionLike(template, names, address),
    };
}

/** The library keeps its `nodeAddressMap` private, but the client of each node has the mapped address. */
function clusterTopology(cluster: Cluster, names: Names): Topology {
    refuseKeyPrefix({ keyPrefix: cluster._keyPrefix });
    const known = new KnownNodes();
    const mappedAddresses = new Map<Address, Address>();
    let template: Client;

    function reach(node: ClusterNode): Address {
        if (!node.client) Promise.resolve(cluster.nodeClient(node)).catch(() => {});
        const { host, port } = node.client?.options?.socket ?? {};
        if (host && port) mappedAddresses.set(addressOf(node), addressOf({ host, port }));
        return known.add(mappedAddresses.get(addressOf(node)) ?? addressOf(node));
    }

    let refreshing: Promise<unknown> | undefined;
    return {
        async locate(failed, timeoutMs) {
            template ??= await within(timeoutMs, Promise.any(cluster.masters.map((node) => cluster.nodeClient(node))));
            if (cluster.isOpen) cluster.masters.forEach(reach);
            return known.choose(failed);
        },
        connection: (address) => connectionLike(template, names, address),
        translate(announced, key) {
            const node = cluster.isOpen ? cluster.nodeByAddress.get(announced) : undefined;
            if (node) return reach(node);
            if (cluster.isOpen) {
                // The same redirection makes the user's client learn of the new node.
                refreshing ??= cluster.sendCommand(key, false, ["EXISTS", key]).catch(() => {}).then(() => (refreshing = undefined));
            }
            return known.add(mappedAddresses.get(announced) ?? announced);
        },
    };
}

export function nodeRedisTopology(client: NodeRedis): Topology {
    const names = new Names();
    if ("getMasterNode" in client || "masters" in client) {
        if (!client.isOpen) throw new TypeError("call the client's connect() before you create a Coordinator");
        return "masters" in client ? clusterTopology(client, names) : sentinelTopology(client, names);
    }
    refuseKeyPrefix(client.options);
    return { locate: async () => "", connection: (address) => connectionLike(client, names, address) };
}
