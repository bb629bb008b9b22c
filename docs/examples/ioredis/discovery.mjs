// Registers an instance of a service, and prints all instances whenever they change. Stop one to see it go.
//
//     node discovery.mjs --url redis://127.0.0.1:7000 --cluster web-2 10.0.0.2:8080

import { parseArgs } from "node:util";

import { Coordinator } from "carousel-coordination";
import { Cluster, Redis } from "ioredis";

const options = {
    url: { type: "string", default: "redis://127.0.0.1:6379" },
    cluster: { type: "boolean", default: false },
    "ttl-ms": { type: "string", default: "10000" },
};
const { values, positionals } = parseArgs({ options, allowPositionals: true });
if (positionals.length !== 2) throw new Error("give a name and an address");
const client = values.cluster ? new Cluster([values.url]) : new Redis(values.url);
const coordinator = new Coordinator(client, { ttlMs: Number(values["ttl-ms"]) });

await coordinator.register("web", ...positionals);
for await (const instances of coordinator.watchInstances("web")) {
    console.log(JSON.stringify(Object.fromEntries(instances.map(({ id, value }) => [id, value]))));
}
