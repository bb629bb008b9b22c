// ioredis and node-redis against nodes with `announce-shards`: each key is at one primary. Prints the number of primaries.

import assert from "node:assert/strict";
import Redis from "ioredis";
import { createCluster } from "redis";
import { members, sortedOf } from "./support.mjs";

const keys = Array.from({ length: 300 }, (_, n) => `key:${n}`).sort();

const ioredis = new Redis.Cluster(members);
await Promise.all(keys.map((key) => ioredis.set(key, key)));
const scanned = await Promise.all(ioredis.nodes("master").map((node) => sortedOf(node.scanStream({ count: 50 }))));
assert.deepEqual(scanned.flat().sort(), keys);

const rootNodes = members.map((member) => ({ url: `redis://${member.host}:${member.port}` }));
const nodeRedis = await createCluster({ rootNodes }).connect();
assert.deepEqual(await Promise.all(keys.map((key) => nodeRedis.get(key))), keys);
const listed = await Promise.all(nodeRedis.masters.map(async (node) => (await nodeRedis.nodeClient(node)).keys("*")));
assert.deepEqual(listed.flat().sort(), keys);

console.log(scanned.length, listed.length);
await nodeRedis.close();
await ioredis.quit();
