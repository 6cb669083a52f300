// The client: the three calls that take care of time, and the requests for single keys.

import {isUint8Array} from 'node:util/types';
import type {Json} from './codec.js';
import {checkOptions, duration, encode, exact, integer, KeyRecord, wellFormed} from './codec.js';
import {Daemon, type Request} from './daemon.js';
import {hasCode, Invalid, LockNotHeld} from './errors.js';
import type {Fence, Work} from './hold.js';
import {Pool} from './http.js';
import {Candidate, type LeadOptions} from './lead.js';
import {type LockOptions, lock} from './lock.js';
import {Mirror, type MirrorOptions} from './mirror.js';
import {inForeground} from './wait.js';

export interface ClientOptions {
  /** Default: `QUORUMD_SOCKET`, or else `/run/quorumd/quorumd.sock`. */
  socket?: string | undefined;
  /** The milliseconds that the daemon has for one request. Default: 5000. */
  timeout?: number | undefined;
  /** For how many milliseconds to repeat a request after transient errors. Default: 0. */
  retryFor?: number | undefined;
}

export interface CallOptions {
  /** Ends the call with the signal's reason. A write may then have been applied. */
  signal?: AbortSignal | undefined;
}

export interface WriteOptions extends CallOptions {
  /** Throws `LockNotHeld` unless this token holds its lock or leads its election. */
  fence?: Fence | undefined;
  /** Throws `PreconditionFailed` unless this is the key's `modRevision`. */
  ifRevision?: number | undefined;
}

export interface PutOptions extends WriteOptions {
  /** Throws `PreconditionFailed` if the key exists. */
  ifAbsent?: boolean | undefined;
}

/** A client of the daemon or agent on this host. It connects on demand, and needs no closing. */
export class Client {
  readonly socket: string;
  #daemon: Daemon;

  constructor(options: ClientOptions = {}) {
    checkOptions(options, ['socket', 'timeout', 'retryFor']);
    this.socket = options.socket || process.env.QUORUMD_SOCKET || '/run/quorumd/quorumd.sock';
    const timeout = duration('timeout', options.timeout ?? 5000);
    if (timeout < 1 || timeout > 600_000) {
      throw new Invalid(`timeout must be from 1 to 600000 ms, not ${timeout}`);
    }
    const retryFor = duration('retryFor', options.retryFor ?? 0);
    this.#daemon = new Daemon(new Pool(this.socket), timeout, retryFor);
  }

  /**
   * Returns a client whose locks and leaderships pass on at once when this process exits.
   *
   * Use it only for fenced or idempotent work within one process: a dead process's last write can
   * still arrive, and its children keep running.
   */
  withPid(): Client {
    const {pool, timeout, retryFor} = this.#daemon;
    const client = new Client({socket: this.socket});
    client.#daemon = new Daemon(pool, timeout, retryFor, process.pid);
    return client;
  }

  /**
   * Runs `work` while this copy leads. After a loss, it waits for `work` and campaigns again.
   *
   * It hands over and ends when `work` ends without a loss, or when `options.signal` is aborted.
   */
  async lead(name: string, options: LeadOptions, work: Work<unknown>): Promise<void> {
    return inForeground(new Candidate(this.#daemon, name, options).run(checked(work)));
  }

  /**
   * Waits for a lock, runs `work`, releases the lock, and returns the result of `work`.
   *
   * It throws `HoldLost` if the lock was lost in the meantime, even if `work` returned normally.
   */
  lock<T>(name: string, work: Work<T>): Promise<T>;
  lock<T>(name: string, options: LockOptions, work: Work<T>): Promise<T>;
  async lock<T>(name: string, second: LockOptions | Work<T>, third?: Work<T>): Promise<T> {
    if (typeof second === 'function' && third) throw new Invalid('pass the options first');
    const [options, work] = typeof second === 'function' ? [{}, second] : [second, third];
    return inForeground(lock(this.#daemon, name, options, checked(work)));
  }

  /** Returns the keys that begin with `prefix`, as current as a read, and keeps them current. */
  mirror(prefix: string, options: MirrorOptions = {}): Promise<Mirror> {
    return Mirror.open(this.#daemon, prefix, options);
  }

  /** Returns a key, or undefined if it does not exist. */
  async get(key: string, options: CallOptions = {}): Promise<KeyRecord | undefined> {
    checkOptions(options, ['signal']);
    const request: Request = {method: 'GET', path: `/v1/kv/${encode(key)}`, signal: options.signal};
    try {
      const document = await inForeground(this.#daemon.retrying(request));
      return new KeyRecord(document, integer(document, 'mod_revision'));
    } catch (error) {
      if (hasCode(error, 'key_not_found')) return undefined;
      throw error;
    }
  }

  /** Sets a key. Returns its new `modRevision` as `revision`. */
  async put(
    key: string,
    value: string | Uint8Array,
    options: PutOptions = {},
  ): Promise<{revision: number}> {
    checkOptions(options, ['fence', 'ifRevision', 'ifAbsent', 'signal']);
    if (typeof value !== 'string' && !isUint8Array(value)) {
      throw new Invalid(`a value must be a string or a Uint8Array, not ${typeof value}`);
    }
    const body = typeof value === 'string' ? wellFormed(value) : value;
    return {revision: integer(await this.#write('PUT', key, options, body), 'mod_revision')};
  }

  /** Deletes a key. If it does not exist, `deleted` is 0. */
  async delete(
    key: string,
    options: WriteOptions = {},
  ): Promise<{deleted: number; revision: number}> {
    checkOptions(options, ['fence', 'ifRevision', 'signal']);
    const response = await this.#write('DELETE', key, options);
    return {deleted: integer(response, 'deleted'), revision: integer(response, 'revision')};
  }

  async #write(
    method: 'PUT' | 'DELETE',
    key: string,
    {fence, ifRevision, ifAbsent, signal}: PutOptions,
    body?: string | Uint8Array,
  ): Promise<Json> {
    const path = `/v1/kv/${encode(key)}`;
    const query = fence === undefined ? undefined : fenceQuery(fence);
    const headers = {
      'if-match': ifRevision === undefined ? undefined : `"${exact('ifRevision', ifRevision)}"`,
      'if-none-match': ifAbsent ? '*' : undefined,
    };
    try {
      return await inForeground(
        this.#daemon.retrying({method, path, query, headers, body, signal}),
      );
    } catch (error) {
      if (error instanceof LockNotHeld) error.fence = fence;
      throw error;
    }
  }
}

function fenceQuery(fence: Fence): Request['query'] {
  if ((fence?.kind !== 'lock' && fence?.kind !== 'election') || typeof fence.name !== 'string') {
    throw new Invalid('fence must be the result of hold.fence(), or {kind, name, token}');
  }
  return {[fence.kind]: fence.name, token: exact('the token', fence.token)};
}

function checked<T>(work: Work<T> | undefined): Work<T> {
  if (typeof work !== 'function')
    throw new Invalid('the last argument must be the function to run');
  return work;
}
