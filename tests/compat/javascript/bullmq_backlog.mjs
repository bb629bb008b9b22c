// Fills a BullMQ queue with default key names, and works on it while the caller changes the cluster. The arguments are the number of jobs, and
// the number of order lines in each. With `resume` after them, the queue has those jobs already.
//
// Prints "filled" once they wait. From then on it runs a few at a time, and answers each line of input with "progress" once more have run.
// At the end of the input it runs the rest at full speed, checks that none is lost, and prints their number.

import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { setTimeout as pause } from "node:timers/promises";

import { Queue, Worker } from "bullmq";

import { connect } from "./applications.mjs";

const BULK = 500;
const PAUSE_MS = 100;
const PROGRESS_JOBS = 8;

const count = Number(process.argv[2]);
const lines = Number(process.argv[3] ?? 0);
const order = (number) => ({
    number,
    lines: Array.from({ length: lines }, (_, line) => ({ article: (number * 7919 + line * 104729) % 100_000, state: "packed", gift: false })),
});
const log = (error) => console.error(error.message);
const options = { connection: connect().on("error", log) };
const queue = new Queue("jobs", options).on("error", log);
const missing = process.argv[4] === "resume" ? 0 : count;
for (let first = 0; first < missing; first += BULK) {
    await queue.addBulk(Array.from({ length: Math.min(BULK, count - first) }, (_, n) => ({ name: "job", data: order(first + n) })));
}

const ran = new Set();
let hurries = false;
const work = async (job) => {
    assert.deepEqual(job.data, order(job.data.number));
    ran.add(job.data.number);
    if (!hurries) await pause(PAUSE_MS);
};
// A job whose worker lost a reply stalls. These settings return it to the queue soon, and as often as needed.
const recovery = { lockDuration: 5_000, stalledInterval: 1_000, maxStalledCount: 100, runRetryDelay: 100 };
const worker = new Worker("jobs", work, { ...options, ...recovery }).on("error", log);
console.log("filled");

for await (const line of createInterface({ input: process.stdin })) {
    console.error(line);
    const wanted = Math.min(count, ran.size + PROGRESS_JOBS);
    while (ran.size < wanted) await pause(PAUSE_MS);
    console.log("progress");
}
hurries = true;
worker.concurrency = 16;
while ((await queue.getJobCountByTypes("waiting", "active", "delayed")) > 0) await pause(PAUSE_MS);
assert.equal(await queue.getCompletedCount(), count);
console.log(`jobs ${ran.size}`);
process.exit(0);
