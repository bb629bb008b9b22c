// The Node.js library's part of benches/libraries/measure.

import { createRequire } from "node:module";

import { Coordinator } from "../../client/node/dist/index.js";

const { Redis } = createRequire(new URL("../../tests/compat/javascript/", import.meta.url))("ioredis");
const [port, heldLocks, valueBytes, cycles] = process.argv.slice(2).map(Number);

/** @param {(number: number) => Promise<unknown>} cycle */
async function medianUs(cycle) {
    const timesUs = [];
    for (let number = 0; number < cycles; number++) {
        const began = performance.now();
        await cycle(number);
        timesUs.push((performance.now() - began) * 1000);
    }
    return timesUs.sort((a, b) => a - b)[cycles >> 1];
}

const coordinator = new Coordinator(new Redis(port, "127.0.0.1", { lazyConnect: true }));
for (let number = 0; number < heldLocks; number++) await coordinator.lock(`held:${number}`);
const values = coordinator.watchValue("node:value")[Symbol.asyncIterator]();
await values.next();

const lockUs = await medianUs(() => coordinator.withLock("node:lock", async () => {}));
const watchUs = await medianUs(async (number) => {
    await coordinator.put("node:value", String(number).padStart(valueBytes, "0"));
    await values.next();
});
console.log(lockUs, watchUs);
await coordinator.close();
