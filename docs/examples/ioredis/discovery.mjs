// Registers an instance of a service, and prints all instances whenever they change. Stop one to see it go.
//
//     node discovery.mjs --url redis://127.0.0.1:7000 --cluster web-2 10.0.0.2:8080

import { parseArgs } from "node:util";

import { call, options, withSession } from "./session.mjs";

const PREFIX = "{web}instances/";

/** Gives the addresses by name, now and after each change, until the session is lost. */
async function* instances(session) {
    while (!session.isLost) {
        let [cursor, rows] = await call(session.client, "CO.GET", PREFIX, "PREFIX");
        const known = new Map(rows.map(([key, , , , value]) => [key.slice(PREFIX.length), value]));
        yield known;
        try {
            while (!session.isLost) {
                let events;
                [cursor, events] = await call(session.client, "CO.WATCH", PREFIX, cursor, "PREFIX", "BLOCK", 1000);
                for (const [, kind, key, value] of events) {
                    if (kind === "put") known.set(key.slice(PREFIX.length), value);
                    else known.delete(key.slice(PREFIX.length));
                }
                if (events.length > 0) yield known;
            }
        } catch (error) {
            // The history no longer reaches back to the cursor, so read everything again.
            if (!error.message.startsWith("COMPACTED")) throw error;
        }
    }
}

const { values, positionals } = parseArgs({ options, allowPositionals: true });
if (positionals.length !== 2) throw new Error("give a name and an address");
const [name, address] = positionals;
await withSession(values, PREFIX, async (session) => {
    await call(session.client, "CO.PUT", PREFIX + name, "VALUE", address, "SESSION", session.id);
    for await (const known of instances(session)) console.log(JSON.stringify(Object.fromEntries(known)));
    throw new Error("the session was lost");
});
