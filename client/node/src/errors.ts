// The package's errors. A refusal by the server, such as WRONGTYPE, is thrown as the client library's own error.

/** The base of this package's errors. */
export class CoordinationError extends Error {
    override name = this.constructor.name;
}

/** The lock may have another holder. A fenced write that throws this has written nothing. */
export class LockLostError extends CoordinationError {}

/** The lock was not granted within `timeoutMs`. If the server was unreachable, `cause` says why. */
export class LockTimeoutError extends CoordinationError {}

/** The key does not have the version that the write requires. Nothing was written. */
export class VersionConflictError extends CoordinationError {}

/** No node served the request in time. Its commands did not run. */
export class UnavailableError extends CoordinationError {}

/** The commands ran once or not at all, and the server cannot be asked which. */
export class OutcomeUnknownError extends CoordinationError {}

export const NEEDS_CAROUSEL = "this package needs Carousel 0.7.0 or later: the server lacks a CO.* command or option";

/** The server is not Carousel 0.7.0 or later. */
export class NotCarouselError extends CoordinationError {}

/** The coordinator was closed. */
export class ClosedError extends CoordinationError {}

/** A command of a batch failed. As in `MULTI`, the others took effect. */
export class CommandFailedError extends CoordinationError {
    /** One reply for each command. That of a failed command is its error. */
    readonly replies: unknown[];

    constructor(replies: unknown[], index: number) {
        super(`command ${index + 1} of the batch failed: ${messageOf(replies[index])}`, { cause: replies[index] });
        this.replies = replies;
    }
}

/** Internal: a request did nothing, because its session has ended. */
export class SessionEndedError extends CoordinationError {}

export function messageOf(error: unknown): string {
    if (error instanceof AggregateError) return messageOf(error.errors[0]);
    return error instanceof Error ? error.message : String(error);
}

/** The first word of an error reply, or undefined for any other error. System errors have a `code` of their own. */
export function codeOf(error: unknown): string | undefined {
    return error instanceof Error && !("code" in error) ? /^[A-Z]{3,}(?= |$)/.exec(error.message)?.[0] : undefined;
}

const OUTAGE = /^(BUSY|CLUSTERDOWN|IDONTKNOW|LOADING|MASTERDOWN|NOQUORUM|NOREPLICAS|TRYAGAIN|ERR max number of clients)\b/;

/** Whether the same request may succeed later, or at another node. */
export function isOutage(error: unknown): boolean {
    return codeOf(error) ? OUTAGE.test(messageOf(error)) : !(error instanceof CoordinationError);
}
