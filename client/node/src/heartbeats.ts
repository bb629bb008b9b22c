// Renews all sessions of a coordinator, with one pipeline per node, and tells the holders of those that are in doubt.
//
// A node answers a pipeline in order, so one slot that hangs delays all pings behind it. The pings that a pipeline has not
// answered in time are *stalled*. They are sent again apart from the others, in several pipelines. Each of those has neighbouring
// slots, which mostly have the same primary, and starts from alternate ends. Pings that were seen to hold up a pipeline go last.

import { codeOf, SessionEndedError } from "./errors.js";
import type { Session } from "./session.js";
import type { Address } from "./topology.js";
import { REDIRECTIONS_MAX, RETRY_PAUSE_MS, type Transport } from "./transport.js";
import { Instant } from "./waiting.js";

/** Timers stand still while the machine is suspended, so the clock is read at least this often. */
const CLOCK_CHECK_MS = 250;
/** Per node and attempt. */
const STALLED_PIPELINES_MAX = 8;

interface Schedule {
    readonly session: Session;
    /** When the next ping is sent, on the clock of `Heartbeats`. Infinite while one is under way and not stalled. */
    dueMs: number;
    /** Whether a ping has been sent since the last answered one. */
    isRepeat: boolean;
    isStalled: boolean;
    /** How often its ping was the first that a pipeline did not answer. */
    holdUps: number;
}

class Pipeline {
    readonly sent = new Instant();
    readonly replies: unknown[] = [];
    hasStalled = false;
    #handled = 0;

    constructor(
        readonly schedules: Schedule[],
        public address: Address | undefined,
        readonly isAsking = false,
        readonly redirections = 0,
    ) {}

    commands() {
        return this.schedules.flatMap(({ session }) => (this.isAsking ? [["ASKING"], session.ping()] : [session.ping()]));
    }

    *takeReplies(): Generator<[Schedule, unknown]> {
        const perPing = this.isAsking ? 2 : 1;
        while ((this.#handled + 1) * perPing <= this.replies.length) {
            this.#handled++;
            yield [this.schedules[this.#handled - 1], this.replies[this.#handled * perPing - 1]];
        }
    }

    /** Without those that another pipeline has answered or taken over. */
    unanswered(): Schedule[] {
        return this.hasStalled ? [] : this.schedules.slice(this.#handled).filter(({ dueMs }) => dueMs === Infinity);
    }
}

function addTo<K, V>(groups: Map<K, V[]>, key: K, value: V): void {
    const group = groups.get(key);
    if (group) group.push(value);
    else groups.set(key, [value]);
}

export class Heartbeats {
    readonly #periodMs: number;
    readonly #stallMs: number;
    readonly #transport: Transport;
    readonly #origin = new Instant();
    readonly #pipelines = new Set<Pipeline>();
    #schedules: Schedule[] = [];
    #timer?: NodeJS.Timeout;
    #direction = 1;

    constructor(ttlMs: number, transport: Transport) {
        this.#periodMs = ttlMs / 3;
        this.#stallMs = transport.timeoutMs / 4;
        this.#transport = transport;
    }

    /** Renews the session until it ends. Closes it when it has had no user between two heartbeats. */
    add(session: Session): void {
        if (session.hasEnded) return;
        this.#schedules.push({ session, dueMs: this.#nextDueMs(session), isRepeat: false, isStalled: false, holdUps: 0 });
        this.#timer ??= setTimeout(() => this.#tick(), 0);
    }

    close(): void {
        clearTimeout(this.#timer);
        this.#transport.close();
    }

    #nextDueMs(session: Session): number {
        return session.renewed.msSince(this.#origin) + this.#periodMs;
    }

    /** Never waits for a reply, so a heartbeat that hangs does not delay the signal to a holder. */
    #tick(): void {
        const now = new Instant();
        const nowMs = now.msSince(this.#origin);
        for (const pipeline of [...this.#pipelines]) {
            this.#handleReplies(pipeline);
            if (now.msSince(pipeline.sent) > this.#stallMs) this.#markStalled(pipeline, nowMs);
        }
        this.#schedules = this.#schedules.filter(({ session }) => !session.hasEnded);
        if (this.#schedules.some(({ dueMs }) => dueMs <= nowMs)) this.#sendDue(nowMs);
        let pauseMs = this.#pipelines.size > 0 ? RETRY_PAUSE_MS : CLOCK_CHECK_MS;
        for (const { session, dueMs } of this.#schedules) {
            pauseMs = Math.min(pauseMs, dueMs - nowMs, session.checkLive(now) ? session.timeLeftMs(now) : Infinity);
        }
        // A holder that was told may have closed the coordinator.
        const isNeeded = this.#schedules.some(({ session }) => !session.hasEnded);
        this.#timer = isNeeded ? setTimeout(() => this.#tick(), Math.max(pauseMs, 1)) : undefined;
    }

    #sendDue(nowMs: number): void {
        const prompt = new Map<Address | undefined, Schedule[]>();
        const stalled = new Map<Address | undefined, Schedule[]>();
        for (const schedule of this.#schedules) {
            // Sessions that are nearly due go along, and so stay together from then on.
            if (schedule.dueMs > nowMs + (schedule.isRepeat ? 0 : this.#periodMs / 2)) continue;
            schedule.dueMs = Infinity;
            if (!schedule.isRepeat && schedule.session.isIdle()) {
                void schedule.session.close();
                continue;
            }
            schedule.isRepeat = true;
            addTo(schedule.isStalled ? stalled : prompt, this.#transport.routes.get(schedule.session.slot), schedule);
        }
        for (const [address, schedules] of prompt) void this.#send(new Pipeline(schedules, address));
        for (const [address, schedules] of stalled) {
            for (const part of this.#split(schedules)) void this.#send(new Pipeline(part, address));
        }
        if (stalled.size > 0) this.#direction = -this.#direction;
    }

    *#split(stalled: Schedule[]): Generator<Schedule[]> {
        stalled.sort((a, b) => (a.session.slot - b.session.slot) * this.#direction);
        const size = Math.ceil(stalled.length / STALLED_PIPELINES_MAX);
        for (let start = 0; start < stalled.length; start += size) {
            yield stalled.slice(start, start + size).sort((a, b) => a.holdUps - b.holdUps);
        }
    }

    async #send(pipeline: Pipeline): Promise<void> {
        this.#pipelines.add(pipeline);
        try {
            pipeline.address ??= await this.#transport.defaultNode();
            await this.#transport.pipeline(pipeline.address, pipeline.commands(), pipeline.replies);
            this.#handleReplies(pipeline);
        } catch (error) {
            this.#handleReplies(pipeline);
            for (const schedule of pipeline.unanswered()) this.#fail(schedule, error, pipeline);
        } finally {
            this.#pipelines.delete(pipeline);
        }
    }

    #handleReplies(pipeline: Pipeline): void {
        const now = new Instant();
        const redirected = { MOVED: new Map<Address, Schedule[]>(), ASK: new Map<Address, Schedule[]>() };
        for (const [schedule, reply] of pipeline.takeReplies()) {
            const { session } = schedule;
            const code = codeOf(reply);
            if (!(reply instanceof Error)) {
                // A late answer must not revive a lock whose time was up.
                session.checkLive(now);
                session.renew(pipeline.sent);
                Object.assign(schedule, { dueMs: this.#nextDueMs(session), isRepeat: false, isStalled: false, holdUps: 0 });
                if (!pipeline.isAsking && pipeline.address) this.#transport.routes.set(session.slot, pipeline.address);
            } else if (code === "NOSESSION") {
                session.heartbeatFailure = new SessionEndedError("the session has ended", { cause: reply });
                session.end();
            } else if ((code === "MOVED" || code === "ASK") && pipeline.redirections < REDIRECTIONS_MAX) {
                addTo(redirected[code], this.#transport.targetOf(reply, session.key), schedule);
            } else {
                // The node may be cut off, but the other slots keep their routes to it.
                this.#transport.routes.delete(session.slot);
                this.#transport.avoid(pipeline.address);
                this.#fail(schedule, reply, pipeline);
            }
        }
        for (const [code, targets] of Object.entries(redirected)) {
            for (const [address, schedules] of targets) {
                void this.#send(new Pipeline(schedules, address, code === "ASK", pipeline.redirections + 1));
            }
        }
    }

    #markStalled(pipeline: Pipeline, nowMs: number): void {
        const unanswered = pipeline.unanswered();
        pipeline.hasStalled = true;
        if (unanswered.length === 0) return;
        const failure = new Error("a heartbeat got no answer");
        for (const schedule of unanswered) {
            schedule.dueMs = nowMs;
            schedule.isStalled = true;
            schedule.session.heartbeatFailure = failure;
        }
        unanswered[0].holdUps++;
    }

    #fail(schedule: Schedule, error: unknown, { sent }: Pipeline): void {
        schedule.session.heartbeatFailure = error;
        if (schedule.dueMs !== Infinity) return;
        schedule.dueMs = sent.msSince(this.#origin) + (schedule.isStalled ? this.#stallMs : RETRY_PAUSE_MS);
    }
}
