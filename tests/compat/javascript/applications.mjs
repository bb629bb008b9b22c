// Connections for the tests of applications. They use the cluster if one is named, and otherwise the lone node.

import { Cluster, Redis } from "ioredis";

import { members, port } from "./support.mjs";

export const isCluster = members.length > 0;

/** An ioredis client. BullMQ requires that it retries without limit. */
export function connect() {
    const redisOptions = { maxRetriesPerRequest: null };
    if (isCluster) return new Cluster(members, { redisOptions });
    return new Redis({ host: "127.0.0.1", port, ...redisOptions });
}
