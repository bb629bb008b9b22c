// Connections for the tests of applications. They use the cluster if one is named, and otherwise the lone node.

import { readFileSync } from "node:fs";

import { Cluster, Redis } from "ioredis";

import { members, port } from "./support.mjs";

export const isCluster = members.length > 0;

/** An ioredis client. BullMQ requires that it retries without limit. With CAROUSEL_CACERT, a client of one node uses TLS. */
export function connect() {
    const redisOptions = { maxRetriesPerRequest: null };
    // The ready check asks a random node. If that one is dead, connect() never settles, and a reconnecting worker hangs.
    if (isCluster) return new Cluster(members, { redisOptions, enableReadyCheck: false });
    const ca = process.env.CAROUSEL_CACERT;
    const tls = ca && { ca: readFileSync(ca) };
    return new Redis({ host: "127.0.0.1", port, tls, ...redisOptions });
}
