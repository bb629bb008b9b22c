// What both examples need: a client, retries, and a session that keeps itself alive.

import { setTimeout as sleep } from "node:timers/promises";

import { Cluster, Command, Redis } from "ioredis";

/** For `parseArgs`. */
export const options = {
    url: { type: "string", default: "redis://127.0.0.1:6379" },
    cluster: { type: "boolean", default: false },
    "ttl-ms": { type: "string", default: "10000" },
};

export function connect({ url, cluster }) {
    const redisOptions = { commandTimeout: 3000 };
    return cluster ? new Cluster([url], { redisOptions }) : new Redis(url, redisOptions);
}

/** ioredis does not know the keys of the CO.* commands. Without this it would try a random node first. */
class KeyedCommand extends Command {
    getKeys() {
        return [this.args[0]];
    }
}

/** Repeats a command for up to 30 s while its slot is unavailable. The command must be safe to repeat. */
export async function call(client, name, ...args) {
    for (const deadline = performance.now() + 30_000; ; await sleep(100)) {
        try {
            return await client.sendCommand(new KeyedCommand(name, args, { replyEncoding: "utf8" }));
        } catch (error) {
            const isTemporary =
                error.name !== "ReplyError" || /^(NOQUORUM|NOREPLICAS|TRYAGAIN|CLUSTERDOWN)/.test(error.message);
            if (!isTemporary || performance.now() > deadline) throw error;
        }
    }
}

/** Runs `work` with a session in the slot of `key`. If this process dies, the session ends one ttl later. */
export async function withSession(settings, key, work) {
    // Heartbeats have their own client, so a blocked command does not delay them.
    const [client, heartbeats] = [connect(settings), connect(settings)];
    const session = { client, lastNumber: 0, isLost: false };
    let timer;
    try {
        session.id = await call(heartbeats, "CO.OPEN", key, settings["ttl-ms"]);
        const ping = () => call(heartbeats, "CO.PING", key, session.id).catch(() => (session.isLost = true));
        timer = setInterval(ping, settings["ttl-ms"] / 3);
        return await work(session);
    } finally {
        clearInterval(timer);
        try {
            if (session.id) await call(heartbeats, "CO.CLOSE", key, session.id);
        } finally {
            client.disconnect();
            heartbeats.disconnect();
        }
    }
}
