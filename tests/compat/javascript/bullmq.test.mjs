// BullMQ: queues, workers, delays, retries, flows and schedulers.

import assert from "node:assert/strict";

import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";

import { connect, isCluster } from "./applications.mjs";
import { eventually, test } from "./support.mjs";

// A cluster needs a hash tag. A lone node must work with the default prefix, which spreads a queue over its shards.
const prefix = isCluster ? "{bull}" : "bull";

/** Makes BullMQ objects for one test. They are closed after it, and any error that they emit fails it. */
function bullmq(t) {
    const connection = connect();
    const opened = [];
    const errors = [];
    const open = (object) => {
        opened.push(object.on("error", (error) => errors.push(error)));
        return object;
    };
    t.after(async () => {
        const emitted = [...errors];
        await Promise.all(opened.map((object) => object.close(true)));
        connection.disconnect();
        assert.deepEqual(emitted, []);
    });
    return {
        connection,
        queue: (name) => open(new Queue(name, { connection, prefix })),
        events: (name) => open(new QueueEvents(name, { connection, prefix, lastEventId: "0-0" })),
        flows: () => open(new FlowProducer({ connection, prefix })),
        worker: (name, work, options) => open(new Worker(name, work, { connection, prefix, ...options })),
    };
}

test("two workers run each job once", async (t) => {
    const make = bullmq(t);
    const [queue, events] = [make.queue("squares"), make.events("squares")];
    const ran = [];
    const square = async (job) => {
        ran.push(job.data.n);
        await job.updateProgress(50);
        return job.data.n ** 2;
    };
    make.worker("squares", square, { concurrency: 4 });
    make.worker("squares", square, { concurrency: 4 });
    const results = new Map();
    events.on("completed", ({ jobId, returnvalue }) => results.set(jobId, returnvalue));

    const numbers = Array.from({ length: 100 }, (_, n) => n);
    const jobs = await queue.addBulk(numbers.map((n) => ({ name: "square", data: { n } })));
    await eventually("every job is reported as completed", () => results.size === numbers.length);

    assert.deepEqual(
        jobs.map((job) => results.get(job.id)),
        numbers.map((n) => n ** 2),
    );
    assert.equal(ran.length, numbers.length);
    assert.deepEqual(await queue.getJobCounts("completed", "active", "failed"), { completed: 100, active: 0, failed: 0 });
    assert.equal((await queue.getJob(jobs[7].id)).progress, 50);
    assert.equal(await queue.getWorkersCount(), 2);
});

test("a job wakes an idle worker", async (t) => {
    const make = bullmq(t);
    const [queue, events] = [make.queue("idle"), make.events("idle")];
    // The worker would look again by itself only after ten minutes.
    make.worker("idle", async () => "woken", { drainDelay: 600 });
    for (let round = 0; round < 5; round++) {
        assert.equal(await (await queue.add("wake", {})).waitUntilFinished(events), "woken");
    }
});

test("delayed jobs run when they are due", async (t) => {
    const make = bullmq(t);
    const [queue, events] = [make.queue("delays"), make.events("delays")];
    make.worker("delays", async () => Date.now());
    const tomorrow = await queue.add("tomorrow", {}, { delay: 86_400_000 });
    const soon = await queue.add("soon", {}, { delay: 300 });

    assert.ok((await soon.waitUntilFinished(events)) >= soon.timestamp + 300);
    assert.equal(await tomorrow.getState(), "delayed");
    await tomorrow.promote();
    await tomorrow.waitUntilFinished(events);
});

test("a failing job is retried until its attempts are used up", async (t) => {
    const make = bullmq(t);
    const [queue, events] = [make.queue("retries"), make.events("retries")];
    make.worker("retries", async (job) => {
        if (job.attemptsMade < job.data.failures) throw new Error(`attempt ${job.attemptsMade + 1} failed`);
        return job.attemptsMade;
    });
    const options = { attempts: 3, backoff: { type: "exponential", delay: 20 } };

    assert.equal(await (await queue.add("flaky", { failures: 2 }, options)).waitUntilFinished(events), 2);
    const broken = await queue.add("broken", { failures: 3 }, options);
    await assert.rejects(broken.waitUntilFinished(events), /attempt 3 failed/);
    assert.equal((await queue.getJob(broken.id)).stacktrace.length, 3);
    await broken.retry();
    assert.equal(await broken.waitUntilFinished(events), 3);
});

test("a flow runs children in other queues before their parent", async (t) => {
    const make = bullmq(t);
    const events = make.events("sums");
    make.worker("terms", async (job) => job.data.n);
    make.worker("sums", async (job) => Object.values(await job.getChildrenValues()).reduce((a, b) => a + b, 0));
    const term = (n) => ({ name: "term", queueName: "terms", data: { n } });
    const sum = (...children) => ({ name: "sum", queueName: "sums", children });

    const { job } = await make.flows().add(sum(term(1), sum(term(20), term(300)), term(4_000)));
    assert.equal(await job.waitUntilFinished(events), 4_321);
});

test("priorities, deduplication and removal", async (t) => {
    const make = bullmq(t);
    const queue = make.queue("ordered");
    for (const priority of [3, 1, 2]) await queue.add(`priority ${priority}`, {}, { priority });
    for (const name of ["first", "duplicate"]) await queue.add(name, {}, { deduplication: { id: "same" } });
    await (await queue.add("removed", {})).remove();

    const ran = [];
    const worker = make.worker("ordered", async (job) => ran.push(job.name));
    await eventually("the queue is drained", async () => (await queue.getCompletedCount()) === 4);
    assert.deepEqual(ran, ["first", "priority 1", "priority 2", "priority 3"]);

    await worker.close();
    await queue.obliterate();
    assert.equal(await make.connection.exists(`${prefix}:ordered:1`, `${prefix}:ordered:events`), 0);
});

test("a scheduler repeats a job", async (t) => {
    const make = bullmq(t);
    const queue = make.queue("repeated");
    make.worker("repeated", async () => {});
    await queue.upsertJobScheduler("tick", { every: 100, limit: 3 });
    await eventually("the job ran three times", async () => (await queue.getCompletedCount()) === 3);
    assert.equal(await queue.getDelayedCount(), 0);
});

test("the job of a worker that has gone is given to another", async (t) => {
    const make = bullmq(t);
    const [queue, events] = [make.queue("stalls"), make.events("stalls")];
    const job = await queue.add("abandoned", {});
    const gone = make.worker("stalls", null, { lockDuration: 100 });
    assert.equal((await gone.getNextJob("token")).id, job.id);

    make.worker("stalls", async () => "rescued", { stalledInterval: 100 });
    assert.equal(await job.waitUntilFinished(events), "rescued");
});
