// The interface of client/node, with both client libraries. `test_lock_packages.py` gives the ports.

import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { getEventListeners } from "node:events";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Coordinator } from "carousel-coordination";
import { Redis } from "ioredis";
import { createClient } from "redis";

import { eventually } from "./support.mjs";

const ports = JSON.parse(process.argv[2]);
const host = "127.0.0.1";
const libraries = {
    ioredis: (port, options) => new Redis({ host, port, lazyConnect: true, ...options }),
    "node-redis": (port, options) => createClient({ socket: { host, port }, ...options }),
};
const LOST = { name: "LockLostError" };
const upTo = (count) => Array.from({ length: count }, (_, index) => index + 1);

for (const [library, connect] of Object.entries(libraries)) {
    let client, coordinator, opened;
    const sessionOf = async (name) => (await client.call("CO.GET", name))[1][0][4][0][1];
    const entries = (name, count) => eventually(`${count} entries`, async () => (await client.zcard(name)) === count);

    const open = (user, options) => {
        opened.push(new Coordinator(user, { ttlMs: 600_000, retryForMs: 300_000, ...options }));
        return opened.at(-1);
    };

    const check = (name, body) =>
        test(`${library}: ${name}`, async (context) => {
            client = new Redis(ports.node, host);
            opened = [];
            coordinator = open(connect(ports.node));
            try {
                await client.flushall();
                await body(context);
            } finally {
                await Promise.all(opened.map((each) => each.close()));
                client.disconnect();
            }
        });

    await check("callers take turns with rising tokens", async () => {
        const book = async (lock) => {
            const seat = Number(await client.get("seats")) + 1;
            await lock.exec(["SET", "seats", seat]);
            return { token: lock.token, seat };
        };
        const bookings = await Promise.all(upTo(12).map(() => coordinator.withLock("concert", book)));
        assert.deepEqual(bookings.sort((a, b) => a.token - b.token).map(({ seat }) => seat), upTo(12));
    });

    await check("two hold a lock, and a third is refused", async () => {
        for (const [name, mode] of Object.entries({ a: { shared: true }, b: { permits: 2 } })) {
            assert.ok((await coordinator.tryLock(name, mode)) && (await coordinator.tryLock(name, mode)));
            assert.equal(await coordinator.tryLock(name, { permits: mode.permits }), null);
        }
    });

    await check("an error in the work releases the lock", async () => {
        await assert.rejects(coordinator.withLock("a", () => Promise.reject(new RangeError())), RangeError);
        await entries("a", 0);
    });

    await check("an aborted waiter leaves the queue", async () => {
        await assert.rejects(coordinator.lock("a", { signal: AbortSignal.abort() }), { name: "AbortError" });
        await coordinator.lock("a");
        const controller = new AbortController();
        const waiter = coordinator.lock("a", { signal: controller.signal });
        await entries("a", 2);
        controller.abort();
        await assert.rejects(waiter, { name: "AbortError" });
        for (const ms of [0, 1, 2]) {
            await assert.rejects(coordinator.lock("a", { signal: AbortSignal.timeout(ms) }), { name: "TimeoutError" });
        }
        await entries("a", 1);
    });

    await check("the server refuses the write of a holder that was not told", async () => {
        for (const [command, ...rest] of [["CO.CLOSE"], ["CO.UNLOCK", 1]]) {
            const lock = await coordinator.lock("a");
            await client.call(command, "a", await sessionOf("a"), ...rest);
            assert.ok(lock.held);
            await assert.rejects(lock.exec(["SET", "b", 1]), LOST);
            await assert.rejects(lock.release(), LOST);
        }
        assert.equal(await client.exists("b"), 0);
    });

    await check("a pause is seen before any timer runs, and is final", async ({ mock }) => {
        const lock = await coordinator.lock("a");
        const later = performance.now() + 541_000;
        mock.method(performance, "now", () => later);
        assert.ok(!lock.held);
        mock.restoreAll();
        await assert.rejects(lock.exec(["SET", "b", 1]), LOST);
        await assert.rejects(lock.release(), LOST);
        await entries("a", 0);
    });

    await check("observers follow an election", async () => {
        const changes = coordinator.watch("boss");
        assert.deepEqual((await changes.next()).value, []);
        await coordinator.campaign("boss", "me", async ({ token }) => {
            assert.deepEqual((await changes.next()).value, [{ token, label: "me" }]);
            assert.deepEqual(await coordinator.leader("boss"), { token, label: "me" });
        });
        assert.deepEqual((await changes.next()).value, []);
        assert.equal(await coordinator.leader("boss"), null);
    });

    await check("concurrent requests run once although replies are lost", async () => {
        const lossy = open(connect(ports.lossy));
        const replies = await Promise.all(upTo(1100).map(() => lossy.once(["INCR", "n"])));
        assert.deepEqual(replies.flat().sort((a, b) => a - b), upTo(1100));
    });

    await check("a burst on many slots uses its sessions as it opens them", async () => {
        const countUnused = async () => {
            const stats = await client.info("commandstats");
            return /co\.open:calls=(\d+)/.exec(stats)[1] - /co\.exec:calls=(\d+)/.exec(stats)[1];
        };
        await coordinator.once(["INCR", "n"]);
        const before = await countUnused();
        const calls = upTo(300).map((n) => coordinator.once(["INCR", `user${n}`]));
        await Promise.race(calls);
        assert.ok((await countUnused()) - before < 200);
        assert.ok((await Promise.all(calls)).every(([count]) => count === 1));
    });

    await check("large replies do not fail concurrent requests", async () => {
        await client.set("{n}large", "x".repeat(1 << 20));
        const replies = await Promise.all(upTo(6).map(() => coordinator.once(["INCR", "n"], ["GET", "{n}large"])));
        assert.deepEqual(replies.map(([count]) => count).sort(), upTo(6));
    });

    await check("a request is not repeated in another session", async () => {
        const lossy = open(connect(ports.lossy));
        await assert.rejects(lossy.once(["INCR", "ends-session"]), { name: "OutcomeUnknownError" });
        assert.equal(await client.get("ends-session"), "1");
    });

    await check("each slot has one session", async () => {
        // "c" and "20202" have the same slot without a hash tag.
        const names = ["a", "{a}2", "b", "{}a", "é{", "}{b}", "c", "20202", Buffer.from([255, 0])];
        await Promise.all(names.map((name) => coordinator.lock(name)));
        const sessions = await Promise.all(names.map(sessionOf));
        assert.deepEqual(sessions.map((session) => sessions.indexOf(session)), [0, 0, 2, 3, 4, 2, 6, 6, 8]);
    });

    await check("closing ends holders and waiters", async () => {
        const holder = assert.rejects(coordinator.withLock("a", ({ signal }) => sleep(600_000, null, { signal })), LOST);
        await entries("a", 1);
        const waiter = assert.rejects(coordinator.lock("a"), { name: "ClosedError" });
        await entries("a", 2);
        await Promise.all([coordinator.close(), holder, waiter]);
        await entries("a", 0);
    });

    await check("bad requests get clear errors and cost no lock", async () => {
        await client.set("{a}text", "x");
        await coordinator.withLock("a", async (lock) => {
            for (const commands of [[], ["INCR", "n"], [["PING"]], [["SET", "n", undefined]]]) {
                await assert.rejects(lock.exec(...commands), TypeError);
            }
            await assert.rejects(lock.exec(["NOSUCH", "n"]), { message: /^ERR/ });
            await assert.rejects(coordinator.lock("{a}text"), /WRONGTYPE/);
            await assert.rejects(lock.exec(["INCR", "n"], ["INCR", "{a}text"]), (error) => error.replies[0] === 1);
        });
    });

    await check("a timeout says why the server was not reached", async () => {
        const isTimeout = (hasCause) => (error) => error.name === "LockTimeoutError" && "cause" in error === hasCause;
        await assert.rejects(open(connect(ports.unused)).lock("a", { timeoutMs: 2000 }), /ECONNREFUSED/);
        await coordinator.lock("a", { timeoutMs: 60_000 });
        await assert.rejects(coordinator.lock("a", { timeoutMs: 2000 }), isTimeout(false));
        await assert.rejects(coordinator.lock("a", { timeoutMs: 0 }), RangeError);
        await entries("a", 1);
    });

    await check("only its own work enters a reentrant lock", async () => {
        const options = { reentrant: true };
        const tokenOf = ({ token }) => token;
        let enterLater;
        const outer = coordinator.withLock("a", async ({ token }) => {
            assert.equal(await coordinator.withLock("a", tokenOf, options), token);
            await assert.rejects(coordinator.withLock("a", tokenOf, { ...options, shared: true }), /another mode/);
            enterLater = AsyncResource.bind(() => coordinator.withLock("a", tokenOf, options));
            await entries("a", 2);
            return token;
        }, options);
        await entries("a", 1);
        const tokens = await Promise.all([outer, coordinator.withLock("a", tokenOf, options)]);
        assert.ok(tokens[0] < tokens[1] && tokens[1] < (await enterLater()));
    });

    await check("versioned writes lose no update", async () => {
        const conflict = { name: "VersionConflictError" };
        const version = await coordinator.put("limit", 1, { ifVersion: 0 });
        assert.deepEqual(await coordinator.get("limit"), { value: "1", version });
        await assert.rejects(coordinator.put("limit", 2, { ifVersion: 0 }), conflict);
        await assert.rejects(coordinator.delete("limit", { ifVersion: version + 1 }), conflict);
        assert.ok(await coordinator.delete("limit", { ifVersion: version }));
        await client.set("limit", 100);
        await Promise.all(upTo(8).map(() => coordinator.update("limit", (old) => Number(old) + 1)));
        assert.equal(await client.get("limit"), "108");
    });

    await check("a watch sees plain writes, long values and deletions", async () => {
        const values = coordinator.watchValue("mode");
        const next = async () => (await values.next()).value;
        assert.equal(await next(), null);
        await client.set("mode", "plain");
        assert.deepEqual(await next(), { value: "plain", version: -1 });
        for (const value of ["short", "long".repeat(1000)]) {
            const version = await coordinator.put("mode", value);
            assert.deepEqual(await next(), { value, version });
        }
        await client.del("mode");
        assert.equal(await next(), null);
    });

    await check("a prefix of several pages is read and watched", async () => {
        await Promise.all(upTo(1000).map((n) => client.call("CO.PUT", `{app}flags/${n}`, "VALUE", n)));
        const states = coordinator.watchPrefix("{app}flags/");
        assert.equal((await states.next()).value.size, 1000);
        await coordinator.once(["DEL", "{app}flags/1"], ["SET", "{app}flags/2", "new"]);
        const { value: state } = await states.next();
        assert.deepEqual(state, await coordinator.getPrefix("{app}flags/"));
        assert.deepEqual([state.size, state.get("{app}flags/2").value], [999, "new"]);
    });

    await check("a successor with the same id replaces an instance", async () => {
        const first = await coordinator.register("api", "b", "old");
        await coordinator.register("api", "a", "other");
        await first.update("newer");
        assert.deepEqual(await coordinator.instances("api"), [{ id: "b", value: "newer" }, { id: "a", value: "other" }]);
        await coordinator.register("api", "b", "successor");
        await first.close();
        assert.equal(await client.get("{api}m/b"), "successor");
        await coordinator.close();
        assert.equal(await client.dbsize(), 0);
    });

    await check("a long value costs a watcher of a prefix only that value", async () => {
        const sentBytes = async () => Number(/total_net_output_bytes:(\d+)/.exec(await client.info("stats"))[1]);
        await Promise.all(upTo(100).map((n) => client.call("CO.PUT", `{app}${n}`, "VALUE", "x".repeat(2000))));
        const states = coordinator.watchPrefix("{app}");
        assert.equal((await states.next()).value.size, 100);
        const before = await sentBytes();
        const version = await coordinator.put("{app}7", "y".repeat(2000));
        assert.deepEqual((await states.next()).value.get("{app}7"), { value: "y".repeat(2000), version });
        assert.ok((await sentBytes()) - before < 20_000);
    });

    await check("one signal aborts many watches, and closing ends the others", async () => {
        const controller = new AbortController();
        const watches = upTo(50).map((n) => coordinator.watchValue(`mode${n}`, { signal: controller.signal }));
        const last = coordinator.watchValue("mode");
        const states = coordinator.watchConnection();
        assert.equal((await states.next()).value, "connecting");
        await Promise.all([...watches, last].map((watch) => watch.next()));
        const aborted = watches.map((watch) => assert.rejects(watch.next(), { name: "AbortError" }));
        const closed = assert.rejects(last.next(), { name: "ClosedError" });
        await coordinator.get("mode");
        assert.equal(getEventListeners(controller.signal, "abort").length, 1);
        assert.equal(coordinator.connectionState, "connected");
        controller.abort();
        await Promise.all(aborted);
        await Promise.all([coordinator.close(), closed]);
        assert.deepEqual([(await states.next()).value, (await states.next()).done], ["closed", true]);
    });

    await check("a candidate queues again after a lost lock and after a failure", async ({ mock }) => {
        const warn = mock.method(process, "emitWarning", () => {});
        const tokens = [];
        const terms = [
            async (lock) => {
                await client.call("CO.CLOSE", "boss", await sessionOf("boss"));
                await lock.exec(["SET", "b", 1]);
            },
            () => Promise.reject(new RangeError("no plan")),
            () => election.close(),
        ];
        const election = await coordinator.elect("boss", "me", (lock) => terms[tokens.push(lock.token) - 1](lock));
        await eventually("three terms", () => tokens.length === 3);
        await election.close();
        assert.ok(tokens[0] < tokens[1] && tokens[1] < tokens[2] && !election.isLeader);
        assert.deepEqual(warn.mock.calls.map((call) => /no plan/.test(call.arguments[0])), [true]);
        assert.equal(await client.exists("boss", "b"), 0);
    });

    await check("a closed election keeps its lock until the leader has stopped", async () => {
        const lastLeaders = [];
        const lead = async ({ signal }) => {
            await sleep(600_000, null, { signal }).catch(() => {});
            lastLeaders.push((await coordinator.leader("boss")).label);
        };
        const first = await coordinator.elect("boss", "first", lead);
        await eventually("it is elected", () => first.isLeader);
        const second = await coordinator.elect("boss", "second", lead);
        await entries("boss", 2);
        await first.close();
        await eventually("the next is elected", () => second.isLeader);
        await second.close();
        assert.deepEqual([lastLeaders, await client.exists("boss")], [["first", "second"], 0]);
        await client.set("text", "x");
        await assert.rejects(coordinator.elect("text", "me", lead), /not a lock/);
    });

    await check("closing waits for a leader, but not for ever", async () => {
        const prompt = await coordinator.elect("boss", "me", async ({ signal }) => {
            await sleep(600_000, null, { signal }).catch(() => {});
            await coordinator.put("last", (await coordinator.leader("boss")).label);
        });
        const slow = await coordinator.elect("b", "me", () => new Promise(() => {}));
        await eventually("both are elected", () => prompt.isLeader && slow.isLeader);
        await coordinator.close();
        assert.deepEqual([await client.get("last"), await client.exists("boss", "b")], ["me", 0]);
    });

    await check("a server before 0.6.0 is named as too old", async () => {
        const tooOld = { name: "NotCarouselError", message: /0\.7\.0 or later/ };
        const outdated = open(connect(ports.outdated));
        await assert.rejects(outdated.lock("a"), tooOld);
        const states = outdated.watch("a");
        assert.deepEqual((await states.next()).value, []);
        await assert.rejects(states.next(), tooOld);
    });

    await check("bad settings get clear errors", async () => {
        for (const options of [{ ttlMs: 10 }, { marginMs: -1 }, { retryForMs: 0 }]) {
            assert.throws(() => open(connect(ports.node), options), RangeError);
        }
        assert.throws(() => open("redis://127.0.0.1"), /expected a client/);
        assert.throws(() => open(connect(ports.node, { keyPrefix: "app:" })), /keyPrefix/);
        await assert.rejects(open(connect(ports.redis)).lock("a"), /needs Carousel/);
        await assert.rejects(open(connect(ports.node, { username: "a", password: "b" })).lock("a"), /WRONGPASS/);
        await assert.rejects(open(connect(ports.node, { db: 99, database: 99 })).lock("a"), /out of range/);
        await assert.rejects(open(connect(ports.unused), { retryForMs: 200 }).lock("a"), { name: "UnavailableError" });
    });
}
