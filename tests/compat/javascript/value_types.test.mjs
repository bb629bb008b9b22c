// node-redis' JSON and probabilistic commands, on a lone node and a cluster.

import assert from "node:assert/strict";
import { createClient, createCluster } from "redis";
import { members, port, test } from "./support.mjs";

const rootNodes = members.map((socket) => ({ socket }));
const clients = {
    lone: (RESP) => createClient({ RESP, socket: { port } }),
    cluster: (RESP) => createCluster({ RESP, rootNodes }),
};

for (const [kind, create] of Object.entries(clients)) {
    for (const RESP of [2, 3]) {
        test(`${kind}, RESP${RESP}`, async (context) => {
            const client = create(RESP);
            await client.connect();
            context.after(() => client.close());
            const key = (name) => `{types ${RESP}}${name}`;
            const [doc, other] = [key("doc"), key("other")];

            assert.equal(await client.json.set(doc, "$", { name: "é", tags: ["a"], n: 1.5, on: true }), "OK");
            await client.json.mSet([{ key: other, path: "$", value: { n: 7 } }]);
            assert.deepEqual(await client.json.mGet([doc, other, key("none")], "$.n"), [[1.5], [7], null]);
            assert.deepEqual(await client.json.numIncrBy(doc, "$.n", 1), [2.5]);
            assert.deepEqual(await client.json.arrAppend(doc, "$.tags", "b", { c: 1 }), [3]);
            assert.deepEqual(await client.json.arrPop(doc, { path: "$.tags" }), [{ c: 1 }]);
            assert.deepEqual(await client.json.toggle(doc, "$.on"), [0]);
            assert.deepEqual(await client.json.type(doc, { path: "$.*" }), ["string", "array", "number", "boolean"]);
            await client.json.merge(doc, "$", { name: null });
            assert.deepEqual(await client.json.get(doc), { tags: ["a", "b"], n: 2.5, on: false });
            assert.ok((await client.json.debugMemory(doc)) > 0);

            await client.bf.reserve(key("bloom"), 0.01, 100);
            assert.deepEqual(await client.bf.mAdd(key("bloom"), ["a", "a"]), [true, false]);
            assert.equal((await client.bf.info(key("bloom"))).Capacity, 100);
            assert.deepEqual(await client.cf.insert(key("cuckoo"), ["a", "a"]), [true, true]);
            assert.equal(await client.cf.del(key("cuckoo"), "a"), true);
            assert.equal(await client.cf.count(key("cuckoo"), "a"), 1);
            await client.cms.initByDim(key("counts"), 100, 3);
            assert.deepEqual(await client.cms.incrBy(key("counts"), { item: "a", incrementBy: 4 }), [4]);
            await client.topK.reserve(key("top"), 1);
            assert.deepEqual(await client.topK.add(key("top"), ["a", "a"]), [null, null]);
            assert.deepEqual(await client.topK.listWithCount(key("top")), [{ item: "a", count: 2 }]);
            assert.equal((await client.topK.info(key("top"))).decay, 0.9);
            await client.tDigest.create(key("digest"));
            assert.equal(await client.tDigest.min(key("digest")), NaN);
            await client.tDigest.add(key("digest"), [1, 2, 3]);
            assert.deepEqual(await client.tDigest.byRank(key("digest"), [1, 9]), [2, Infinity]);
            await client.del(["doc", "other", "bloom", "cuckoo", "counts", "top", "digest"].map(key));
        });
    }
}
