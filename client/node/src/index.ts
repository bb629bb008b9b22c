// Locks, elections, fenced writes and exactly-once requests for Carousel, on top of ioredis or node-redis.

export { Coordinator, type CoordinatorOptions, type RedisClient } from "./coordinator.js";
export {
    ClosedError,
    CommandFailedError,
    CoordinationError,
    LockLostError,
    NotCarouselError,
    OutcomeUnknownError,
    UnavailableError,
} from "./errors.js";
export type { Lock, LockOptions, WaitOptions } from "./lock.js";
export type { Command, Holder, Key } from "./wire.js";
