// Adds and runs BullMQ jobs while the caller moves slots and kills nodes. The arguments are hash tags, one for each queue.
//
// Answers each line of input with "progress" once every queue has completed new jobs. At the end of the input it checks
// that every acknowledged job ran, is stored as completed and was reported in the queue's events, and prints their number.

import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { setTimeout as pause } from "node:timers/promises";

import { Queue, QueueEvents, Worker } from "bullmq";

import { connect } from "./applications.mjs";
import { eventually } from "./support.mjs";

const PAUSE_MS = 20;
const PROGRESS_JOBS = 12;
/** Plain, delayed and retried jobs take turns. */
const KINDS = [{}, { opts: { delay: 50 } }, { failures: 1 }];

let stopping = false;
const log = (error) => console.error(error.message);

function start(tag) {
    const options = { connection: connect().on("error", log), prefix: `{${tag}}` };
    const queue = new Queue("jobs", options).on("error", log);
    const [acknowledged, ran, reported] = [[], new Set(), new Set()];
    const work = async (job) => {
        if (job.attemptsMade < job.data.failures) throw new Error("planned failure");
        ran.add(job.id);
    };
    // A job whose worker lost a reply stalls. These settings return it to the queue soon, and as often as needed.
    const recovery = { lockDuration: 2_000, stalledInterval: 500, maxStalledCount: 100, runRetryDelay: 100 };
    new Worker("jobs", work, { ...options, ...recovery, concurrency: 4 }).on("error", log);
    new QueueEvents("jobs", { ...options, lastEventId: "0-0" })
        .on("error", log)
        .on("completed", ({ jobId }) => reported.add(jobId));

    const produce = async () => {
        for (let n = 0; !stopping; n++) {
            const { opts, failures = 0 } = KINDS[n % KINDS.length];
            const added = queue.add("job", { failures }, { jobId: `job-${n}`, attempts: 5, ...opts });
            await added.then((job) => acknowledged.push(job.id), log);
            await pause(PAUSE_MS);
        }
    };
    return { tag, queue, acknowledged, ran, reported, producer: produce() };
}

async function progress({ tag, acknowledged, ran }) {
    const before = acknowledged.length;
    await eventually(`${tag} runs new jobs`, () => acknowledged.slice(before).filter((id) => ran.has(id)).length >= PROGRESS_JOBS);
}

async function verify({ tag, queue, acknowledged, ran, reported, producer }) {
    await producer;
    const unfinished = () => queue.getJobCountByTypes("waiting", "active", "delayed");
    await eventually(`${tag} is drained`, async () => (await unfinished()) === 0);
    const completed = new Set(await queue.getRanges(["completed"], 0, -1));
    const missing = (found) => acknowledged.filter((id) => !found.has(id));
    assert.deepEqual(missing(completed), [], `${tag}: acknowledged, but not stored as completed`);
    assert.deepEqual(missing(ran), [], `${tag}: acknowledged, but never run`);
    await eventually(`${tag} reports every job as completed`, () => missing(reported).length === 0);
    return acknowledged.length;
}

const queues = process.argv.slice(2).map(start);
for await (const line of createInterface({ input: process.stdin })) {
    console.error(line);
    await Promise.all(queues.map(progress));
    console.log("progress");
}
stopping = true;
const counts = await Promise.all(queues.map(verify));
console.log(`jobs ${counts.reduce((a, b) => a + b)}`);
process.exit(0);
