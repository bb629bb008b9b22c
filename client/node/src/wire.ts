// The arguments and replies of the `CO.*` commands.

import { CommandFailedError, CoordinationError } from "./errors.js";

export type Key = string | Buffer;
export type Argument = Key | number | bigint;
/** A command's name and its arguments, such as `["SET", "key", 1]`. */
export type Command = readonly Argument[];

/** A holder of a lock, or the leader of an election. */
export interface Holder {
    token: number;
    label: string | null;
}

export type BatchReply = [hasRun: 0 | 1, revision: number, replies: unknown[]];
type HolderRow = [token: number, session: string, mode: string, label: string | null];
export type KeyValue = HolderRow[] | string | null;
type KeyRow = [name: string, version: number, created: number, owner: unknown, value: KeyValue];
export type GetReply = [revision: number, rows: KeyRow[]];

export function encode(argument: Argument): Key {
    if (typeof argument === "string" || Buffer.isBuffer(argument)) return argument;
    if (typeof argument === "number" || typeof argument === "bigint") return String(argument);
    throw new TypeError(`a key or argument must be a string, a Buffer or a number, not ${typeof argument}`);
}

/** The CRC-16 of the key's hash tag, or of the whole key, modulo 16,384. */
export function slotOf(key: Argument): number {
    const bytes = Buffer.from(encode(key));
    const open = bytes.indexOf("{");
    const close = bytes.indexOf("}", open + 1);
    let crc = 0;
    for (const byte of open >= 0 && close > open + 1 ? bytes.subarray(open + 1, close) : bytes) {
        crc ^= byte << 8;
        for (let bit = 0; bit < 8; bit++) crc = crc & 0x8000 ? (crc << 1) ^ 0x1021 : crc << 1;
    }
    return crc & 0x3fff;
}

export function batchClauses(commands: Command[]): Command {
    if (commands.length === 0 || commands.some((command) => !Array.isArray(command) || command.length < 2)) {
        throw new TypeError('give one or more commands, each an array with a name and a key, such as ["INCR", "visits"]');
    }
    return commands.flatMap((command) => ["DO", command.length, ...command]);
}

export function batchReplies([, , replies]: BatchReply): unknown[] {
    const index = replies.findIndex((reply) => reply instanceof Error);
    if (index >= 0) throw new CommandFailedError(replies, index);
    return replies;
}

/** The holders in the value that `CO.GET` shows for a key. */
export function parseHolders(name: string, value: KeyValue): Holder[] {
    if (!Array.isArray(value)) throw new CoordinationError(`the key "${name}" is not a lock`);
    return value.map(([token, , , label]) => ({ token, label }));
}
