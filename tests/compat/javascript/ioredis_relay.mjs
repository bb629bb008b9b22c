// One ioredis cluster client that a Python test drives. Each line of input is a command as a JSON array, and each line of
// output is {"reply": ...} or {"error": ...}. The argument holds the client's options, as JSON.

import { createInterface } from "node:readline";
import Redis from "ioredis";
import { members } from "./support.mjs";

const TIMEOUT_MS = 30_000;

const cluster = new Redis.Cluster(members, JSON.parse(process.argv[2]));
cluster.on("error", (error) => console.error(error.message));

for await (const line of createInterface({ input: process.stdin })) {
    const [command, ...words] = JSON.parse(line);
    const watchdog = setTimeout(() => {
        throw new Error(`no reply to ${line} within ${TIMEOUT_MS} ms`);
    }, TIMEOUT_MS);
    try {
        console.log(JSON.stringify({ reply: await cluster[command](...words) }));
    } catch (error) {
        console.log(JSON.stringify({ error: error.message }));
    }
    clearTimeout(watchdog);
}
// ioredis keeps reconnecting to a dead node, which would keep the process alive.
process.exit();
