// Redlock, by @sesamecare-oss/redlock.

import assert from "node:assert/strict";

import { ExecutionError, Redlock } from "@sesamecare-oss/redlock";

import { connect, isCluster } from "./applications.mjs";
import { test } from "./support.mjs";

// Keys of one lock share a slot in a cluster. On a lone node they are spread over the shards.
const resources = (name) => ["a", "b", "c", "d"].map((part) => (isCluster ? `{${name}}:${part}` : `${name}:${part}`));

function open(t) {
    const client = connect();
    t.after(() => client.disconnect());
    return [new Redlock([client], { retryCount: -1, retryDelay: 5, retryJitter: 5 }), client];
}

test("a lock protects a counter that is read and then written", async (t) => {
    const count = async ([redlock, client]) => {
        for (let round = 0; round < 20; round++) {
            await redlock.using(resources("counter"), 60_000, async () => {
                await client.set("redlock:count", Number(await client.get("redlock:count")) + 1);
            });
        }
    };
    const users = [open(t), open(t), open(t), open(t)];
    await Promise.all(users.map(count));
    assert.equal(await users[0][1].get("redlock:count"), "80");
});

test("a lock on several resources is taken, extended and released as a whole", async (t) => {
    const [redlock, client] = open(t);
    const [a, b, c, d] = resources("whole");
    const lock = await redlock.acquire([a, b, c], 60_000);
    await assert.rejects(redlock.acquire([d, c], 60_000, { retryCount: 0 }), ExecutionError);
    assert.equal(await client.exists(d), 0);

    const extended = await lock.extend(600_000);
    for (const key of [a, b, c]) assert.ok((await client.pttl(key)) > 60_000);
    await extended.release();
    assert.equal(await client.exists(a, b, c), 0);
});

test("an expired lock cannot release its successor", async (t) => {
    const [redlock, client] = open(t);
    const [key] = resources("expiry");
    const first = await redlock.acquire([key], 200);
    const second = await redlock.acquire([key], 60_000);
    await assert.rejects(redlock.release(first, { retryCount: 0 }), ExecutionError);
    assert.equal(await client.get(key), second.value);
});
