// The Node.js holders of the lock scenarios. `holders.py` describes their input and output.

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";

import { Coordinator, LockLostError } from "carousel-coordination";

// node-redis logs to standard output before it searches the Sentinels again.
const say = console.log;
console.log = console.error;

const settings = JSON.parse(process.argv[2]);
const { name, topology, password, sentinelPassword, database } = settings;
const nodes = settings.ports.map((port) => ({ host: "127.0.0.1", port }));
const tls = settings.ca && { ca: readFileSync(settings.ca) };

async function ioredis() {
    const { Cluster, Redis } = await import("ioredis");
    const options = { password, tls, db: database };
    if (topology === "cluster") return new Cluster([nodes[0]], { redisOptions: options });
    if (topology === "address") return new Redis({ ...nodes[0], ...options });
    const login = { sentinelPassword, sentinelTLS: tls, enableTLSForSentinelMode: Boolean(tls) };
    return new Redis({ sentinels: nodes, name: "mymaster", ...login, ...options });
}

async function nodeRedis() {
    const { createClient, createCluster, createSentinel } = await import("redis");
    const socket = tls && { tls: true, ...tls };
    const url = `${tls ? "rediss" : "redis"}://${password ? `:${password}@` : ""}127.0.0.1:${nodes[0].port}`;
    if (topology === "cluster") return createCluster({ rootNodes: [{ url }], defaults: { password, socket } });
    if (topology === "address") return createClient({ url: `${url}/${database ?? 0}`, socket });
    return createSentinel({
        name: "mymaster",
        sentinelRootNodes: nodes,
        nodeClientOptions: { password, socket, database },
        sentinelClientOptions: { password: sentinelPassword, pingInterval: 500, socket: { ...socket, socketTimeout: 2000 } },
    });
}

const client = settings.client === "ioredis" ? await ioredis() : await nodeRedis();
client.on("error", () => {});
if (settings.client === "node-redis") await client.connect();
const coordinator = new Coordinator(client, settings);
let lock;

async function hold() {
    lock = await coordinator.lock(name);
    say(`held ${lock.token}`);
    lock.signal.onabort = () => say("lost");
}

say("ready");
for await (const command of createInterface({ input: process.stdin })) {
    if (command === "lock") {
        hold();
    } else if (command === "release") {
        lock.signal.onabort = null;
        await lock.release();
    } else {
        try {
            say(`written ${await lock.exec(["INCR", `${name}:writes`])}`);
        } catch (error) {
            if (!(error instanceof LockLostError)) throw error;
            say("refused");
        }
    }
}
