// Lets the work of a reentrant lock take that lock again.

import { AsyncLocalStorage } from "node:async_hooks";

import type { Lock } from "./lock.js";
import type { Command, Key } from "./wire.js";

/** A reentrant lock, with the calls that use it. The last of them to end releases it. */
export class Entered {
    #calls = 1;

    constructor(
        readonly lock: Lock,
        readonly mode: Command,
    ) {}

    get isInUse(): boolean {
        return this.#calls > 0;
    }

    enter(mode: Command): void {
        if (JSON.stringify(mode) !== JSON.stringify(this.mode)) {
            throw new TypeError(`the lock "${this.lock.name}" is already held with another mode or label`);
        }
        this.lock.signal.throwIfAborted();
        this.#calls++;
    }

    async leave(): Promise<void> {
        if (--this.#calls === 0) await this.lock.release();
        else this.lock.signal.throwIfAborted();
    }
}

export class Reentrancy {
    /** The locks of the calls that the running code is part of. */
    readonly #enclosing = new AsyncLocalStorage<Entered[]>();

    find(name: Key): Entered | undefined {
        const bytes = Buffer.from(name);
        return this.#enclosing.getStore()?.find((each) => each.isInUse && bytes.equals(Buffer.from(each.lock.name)));
    }

    within<T>(entered: Entered, work: () => T): T {
        const others = this.#enclosing.getStore()?.filter((each) => each.isInUse && each !== entered) ?? [];
        return this.#enclosing.run([...others, entered], work);
    }
}
