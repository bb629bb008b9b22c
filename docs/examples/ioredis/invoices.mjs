// Reads order ids, one per line, and prints each order's invoice number.

import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

import { Cluster, Redis, ReplyError } from "ioredis";

const SCRIPT = `
if redis.call('HEXISTS', KEYS[2], ARGV[1]) == 0 then
    redis.call('HSET', KEYS[2], ARGV[1], redis.call('INCR', KEYS[1]))
end
return tonumber(redis.call('HGET', KEYS[2], ARGV[1]))
`;

function connect(mode, addresses) {
    const nodes = addresses.map((address) => address.split(":")).map(([host, port]) => ({ host, port: Number(port) }));
    const timeouts = { connectTimeout: 1000, socketTimeout: 2000 };
    if (mode === "cluster") {
        return new Cluster(nodes, { redisOptions: timeouts });
    }
    return new Redis({ sentinels: nodes, name: "mymaster", sentinelCommandTimeout: 500, ...timeouts });
}

function isTemporary(error) {
    return !(error instanceof ReplyError) || /^(TRYAGAIN|CLUSTERDOWN|LOADING|NOQUORUM|NOREPLICAS)/.test(error.message);
}

async function invoiceNumber(client, order) {
    const deadline = Date.now() + 30_000;
    for (;;) {
        try {
            return await client.eval(SCRIPT, 2, "{shop}:last", "{shop}:invoices", order);
        } catch (error) {
            if (!isTemporary(error) || Date.now() > deadline) throw error;
            await sleep(200);
        }
    }
}

const client = connect(process.argv[2], process.argv.slice(3));
client.on("error", (error) => console.error(error.message));
for await (const order of createInterface({ input: process.stdin })) {
    console.log(`${order} has invoice ${await invoiceNumber(client, order)}`);
}
client.disconnect();
