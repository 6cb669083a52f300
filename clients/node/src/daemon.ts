// Builds requests, sends them, and repeats them while that is safe.

import {randomUUID} from 'node:crypto';
import {durationText, encode, type Json, parse} from './codec.js';
import {Invalid, isTransient, Problem, problemOf, type QuorumdError} from './errors.js';
import type {Pool} from './http.js';
import {now, pauses, within} from './wait.js';

/** Additional time for a response that the daemon sends just before the time limit. */
export const RESPONSE_GRACE = 2000;
/** These refusals arise before the cluster looks for an earlier attempt. */
const REFUSED_UNSEEN = new Set(['forbidden', 'too_large']);
/** How long a call that ends waits for its release. */
export const LEAVE_WITHIN = 3000;
// The cluster remembers an idempotency key for ten minutes, which leaves one for a delayed attempt.
const REPEAT_WITHIN = 9 * 60_000;
// The daemon refuses a longer head without saying why.
const TARGET_BYTES_MAX = 60_000;

export interface Request {
  method: 'GET' | 'PUT' | 'POST' | 'DELETE';
  /** Is already percent-encoded. */
  path: string;
  query?: Record<string, string | number | boolean | undefined>;
  headers?: Record<string, string | undefined>;
  body?: string | Uint8Array;
  /** For how long the daemon may delay its response, in addition to the time limit. */
  wait?: number;
  signal?: AbortSignal;
}

/** The connections to one daemon, and the settings for requests. */
export class Daemon {
  constructor(
    readonly pool: Pool,
    readonly timeout: number,
    readonly retryFor: number,
    readonly pid?: number,
  ) {}

  /** Sends a request once, and returns the document of a successful response. */
  async once(request: Request): Promise<Json> {
    const limit = (request.wait ?? 0) + this.timeout + RESPONSE_GRACE;
    return parse(await this.#send(request, 'application/json', () => limit));
  }

  /** Repeats a request after transient errors. A write is applied at most once. */
  async retrying(request: Request, retryFor = this.retryFor): Promise<Json> {
    if (retryFor === 0) return this.once(request);
    const key = request.method === 'GET' ? undefined : randomUUID();
    const keyed = {...request, headers: {...request.headers, 'idempotency-key': key}};

    let giveUp = now() + retryFor;
    let unknown: QuorumdError | undefined;
    for (const pause = pauses(); ; ) {
      const sent = now();
      try {
        return await this.once(keyed);
      } catch (error) {
        if (unknown && error instanceof Problem && REFUSED_UNSEEN.has(error.code)) throw unknown;
        if (!isTransient(error)) throw error;
        if (key && error.applied === 'maybe') {
          unknown = error;
          giveUp = Math.min(giveUp, sent + REPEAT_WITHIN - this.timeout);
        }
        await within(Math.min(pause.next().value, giveUp - now()), request.signal);
        // A later refusal must not hide that an earlier attempt may have been applied.
        if (now() >= giveUp) throw unknown ?? error;
      }
    }
  }

  /** Passes on each message of a stream until the stream ends. Throws a message that is an error. */
  async stream(request: Request, silenceMax: () => number, take: (message: Json) => void) {
    let hasBegun = false;
    const limit = (): number => (hasBegun ? silenceMax() : this.timeout + RESPONSE_GRACE);
    await this.#send(request, 'application/x-ndjson', limit, line => {
      const message = parse(line);
      if ((message.type ?? message.state) === 'error') throw problemOf(message);
      hasBegun = true;
      take(message);
    });
  }

  async #send(
    request: Request,
    accept: string,
    silenceMax: () => number,
    onLine?: (line: string) => void,
  ): Promise<string> {
    const bytes = this.#serialize(request, accept);
    const response = await this.pool.exchange({bytes, silenceMax, signal: request.signal, onLine});
    if (response.status >= 300) throw problemOf(parse(response.body));
    return response.body;
  }

  #serialize({method, path, query, headers, body = '', wait}: Request, accept: string) {
    let target = `${path}?timeout=${durationText(this.timeout)}`;
    if (wait !== undefined) target += `&wait=${durationText(wait)}`;
    for (const name in query) {
      if (query[name] !== undefined) target += `&${name}=${encode(String(query[name]))}`;
    }
    if (target.length > TARGET_BYTES_MAX) {
      throw new Invalid('the name is too long: a key has at most 4 KiB, and other names 1 KiB');
    }

    let head = `${method} ${target} HTTP/1.1\r\nhost: quorumd\r\nuser-agent: quorumd-node\r\n`;
    for (const name in headers) {
      if (headers[name] !== undefined) head += `${name}: ${headers[name]}\r\n`;
    }
    head += `accept: ${accept}\r\ncontent-length: ${Buffer.byteLength(body)}\r\n\r\n`;
    return typeof body === 'string' ? head + body : Buffer.concat([Buffer.from(head), body]);
  }
}
