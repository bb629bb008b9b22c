// Books seats by reading and then writing a number, under a lock. Run several at once: no seat is booked twice.
//
//     node lock.mjs --url redis://127.0.0.1:7000 --cluster --seats 10

import { parseArgs } from "node:util";

import { call, options, withSession } from "./session.mjs";

const [LOCK, SEATS] = ["{concert}lock", "{concert}seats"];

/** Holds the lock while `work` runs, and gives it the fencing token. */
async function withLock(session, name, work) {
    const number = ++session.lastNumber;
    try {
        // 0 means "still waiting". The same request number keeps the place in the queue.
        let token = 0;
        while (token === 0) token = await call(session.client, "CO.LOCK", name, session.id, number, "BLOCK", 1000);
        return await work(token);
    } finally {
        await call(session.client, "CO.UNLOCK", name, session.id, number);
    }
}

async function book(session, token) {
    const seat = Number(await call(session.client, "GET", SEATS)) + 1;
    // HELD refuses the write if the lock has passed on. ONCE makes the request safe to repeat.
    const number = ++session.lastNumber;
    const guards = ["ONCE", session.id, number, "ACK", number - 1, "IF", LOCK, "HELD", token];
    const [isDone] = await call(session.client, "CO.EXEC", LOCK, ...guards, "DO", 3, "SET", SEATS, seat);
    if (!isDone) throw new Error("the lock was lost");
    console.log(`seat ${seat} with token ${token}`);
}

const { values } = parseArgs({ options: { ...options, seats: { type: "string", default: "10" } } });
await withSession(values, LOCK, async (session) => {
    for (let booked = 0; booked < Number(values.seats); booked++) {
        await withLock(session, LOCK, (token) => book(session, token));
    }
});
