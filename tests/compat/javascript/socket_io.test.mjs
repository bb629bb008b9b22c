// Three socket.io servers that reach each other's clients through the Redis adapter.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";

import { createAdapter, createShardedAdapter } from "@socket.io/redis-adapter";
import { createClient, createCluster } from "redis";
import { Server } from "socket.io";
import { io } from "socket.io-client";

import { connect, isCluster } from "./applications.mjs";
import { eventually, members, port, test } from "./support.mjs";

const SERVERS = 3;

async function nodeRedis() {
    if (isCluster) return createCluster({ rootNodes: members.map((socket) => ({ socket })) }).connect();
    return createClient({ socket: { host: "127.0.0.1", port } }).connect();
}

/** A server with one client, which is in the room `room-NUMBER` and records the events that it gets. */
async function start(t, adapter, number) {
    const http = createServer().listen(0, "127.0.0.1");
    await once(http, "listening");
    const server = new Server(http, { adapter });
    server.on("connection", (socket) => socket.join(`room-${number}`));
    server.on("who", (answer) => answer(number));

    const client = io(`http://127.0.0.1:${http.address().port}`, { transports: ["websocket"], forceNew: true });
    const received = [];
    client.on("news", (news) => received.push(news));
    t.after(() => {
        client.close();
        http.close();
    });
    await once(client, "connect");
    return { server, received };
}

async function chat(t, makeAdapter) {
    const sites = [];
    for (let number = 0; number < SERVERS; number++) sites.push(await start(t, await makeAdapter(), number));
    const [first, second] = sites.map((site) => site.server);
    for (const { server } of sites) {
        await eventually("all servers have subscribed", async () => (await server.of("/").adapter.serverCount()) === SERVERS);
    }

    assert.equal((await first.fetchSockets()).length, SERVERS);
    assert.deepEqual((await second.serverSideEmitWithAck("who")).sort(), [0, 2]);

    const news = [...Array.from({ length: 200 }, (_, n) => `item ${n}`), Buffer.from([0, 255, 13, 10])];
    for (const item of news) first.emit("news", item);
    await eventually("the broadcasts arrive", () => sites.every((site) => site.received.length >= news.length));
    // A cluster client may publish each message at another node, so their order is not kept.
    const arranged = (items) => (isCluster ? [...items].sort() : items);
    for (const site of sites) assert.deepEqual(arranged(site.received.splice(0)), arranged(news));

    first.to("room-2").emit("news", "private");
    await eventually("the message for one room arrives", () => sites[2].received.length > 0);
    first.emit("news", "last");
    await eventually("the last broadcast arrives", () => sites.every((site) => site.received.includes("last")));
    assert.deepEqual(
        sites.map((site) => site.received),
        [["last"], ["last"], ["private", "last"]],
    );
}

test("the adapter, on ioredis", (t) =>
    chat(t, async () => {
        const clients = [connect(), connect()];
        t.after(() => clients.forEach((client) => client.disconnect()));
        await Promise.all(clients.map((client) => once(client, "ready")));
        return createAdapter(...clients, { requestsTimeout: 60_000 });
    }));

test("the sharded adapter, on node-redis", (t) =>
    chat(t, async () => {
        const clients = [await nodeRedis(), await nodeRedis()];
        t.after(() => clients.forEach((client) => client.destroy()));
        // In the default mode a room's subscription completes at a moment that the adapter does not report.
        return createShardedAdapter(...clients, { subscriptionMode: "static" });
    }));
