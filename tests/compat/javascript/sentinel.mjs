// A client that finds its server through Sentinels. The arguments are its kind and the Sentinels' ports.
//
// It writes all the time, and answers each line of input with "progress" once further writes have succeeded. At the end of the
// input it checks that no acknowledged write is lost.

import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { setTimeout as pause } from "node:timers/promises";

import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";
import { createSentinel } from "redis";

import { eventually } from "./support.mjs";

// node-redis logs to standard output before it searches the Sentinels again. The test must not take that for an answer.
const answer = console.log;
console.log = console.error;

const [kind, ...ports] = process.argv.slice(2);
const sentinels = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
// `bullmq_direct` is given a proxy port whose node stays up, so it must see no error.
const onError = kind === "bullmq_direct" ? assert.ifError : (error) => console.error(`${kind}: ${error.message}`);

function jobs(connection) {
    const ran = [];
    const queue = new Queue("jobs", { connection }).on("error", onError);
    new Worker("jobs", async (job) => ran.push(job.data), { connection }).on("error", onError);
    return { write: (value) => queue.add("job", value), found: () => ran };
}

/** Each gives a way to write a value, and to list the values that have arrived. */
const kinds = {
    ioredis() {
        const options = { sentinels, name: "mymaster", failoverDetector: true, sentinelCommandTimeout: 500, socketTimeout: 2_000 };
        const client = new Redis(options).on("error", onError);
        // Its failover detector ends it for good if a switch is announced while it is asking the Sentinels.
        client.on("end", () => client.connect().catch(onError));
        return { write: (value) => client.sadd(kind, value), found: () => client.smembers(kind) };
    },
    async node_redis() {
        const sentinelClientOptions = { pingInterval: 500, socket: { socketTimeout: 2_000 } };
        const client = await createSentinel({ name: "mymaster", sentinelRootNodes: sentinels, sentinelClientOptions }).on("error", onError).connect();
        return { write: (value) => client.sAdd(kind, value), found: () => client.sMembers(kind) };
    },
    bullmq: () => jobs({ sentinels, name: "mymaster" }),
    bullmq_direct: () => jobs(sentinels[0]),
};

const { write, found } = await kinds[kind]();
const acknowledged = [];
let stopping = false;
const writer = (async () => {
    for (let n = 0; !stopping; n++) {
        // A request to a stopped node may stay open, so the next one does not wait for it.
        const written = write(`value ${n}`).then(() => acknowledged.push(`value ${n}`), onError);
        await Promise.race([written, pause(1_000)]);
        await pause(10);
    }
})();

for await (const line of createInterface({ input: process.stdin })) {
    const goal = acknowledged.length + 10;
    await eventually(`writes succeed ${line}`, () => acknowledged.length >= goal);
    answer("progress");
}
stopping = true;
await writer;
await eventually("every acknowledged value has arrived", async () => {
    const all = new Set(await found());
    return acknowledged.every((value) => all.has(value));
});
assert.ok(acknowledged.length > 0);
answer(`writes ${acknowledged.length}`);
process.exit(0);
