// Waits in the queue of a lock, and renews the call's own lease while its function runs.
//
// The lease is the truth, and the stream only brings news. No end of a stream takes the entry out
// of the queue: only the end of its lease does, which a keepalive or a repeated request reports.

import {randomUUID} from 'node:crypto';
import {checkOptions, duration, durationText, encode, integer, type Json, text} from './codec.js';
import {type Daemon, LEAVE_WITHIN, RESPONSE_GRACE, type Request} from './daemon.js';
import {Connect, HoldLost, hasCode, isTransient, QuorumdError, TimedOut} from './errors.js';
import {Grant, type Work} from './hold.js';
import {type LeaseTiming, leaseTiming, trusted} from './timing.js';
import {after, at, deferred, now, onAbort, pauses, within} from './wait.js';

// A late response still counts, so a slow keepalive does not delay the next one.
const OPEN_KEEPALIVES_MAX = 4;
const LEASE_ENDED = 'its lease has ended';

export interface LockOptions {
  /** For how many milliseconds the lock stays taken after this process fails. Default: 10000. */
  ttl?: number | undefined;
  /** The milliseconds that the function needs to stop. Default: a tenth of `ttl`. */
  grace?: number | undefined;
  /** After how many milliseconds to throw `LockHeld`. 0 does not wait. Default: no limit. */
  wait?: number | undefined;
  /** How many callers can hold the lock at once. All must pass the same number. Default: 1. */
  slots?: number | undefined;
  /** Shared holders exclude only exclusive ones. Default: `exclusive`. */
  mode?: 'exclusive' | 'shared' | undefined;
  /** A description that others can read. */
  info?: string | undefined;
  /** Leaves the queue, or stops the function. */
  signal?: AbortSignal | undefined;
}

/** What all queue entries of one call have in common. */
interface Call {
  daemon: Daemon;
  name: string;
  options: LockOptions;
  timing: LeaseTiming;
  began: number;
  waitUntil: number;
}

export async function lock<T>(daemon: Daemon, name: string, options: LockOptions, work: Work<T>) {
  checkOptions(options, ['ttl', 'grace', 'wait', 'slots', 'mode', 'info', 'signal']);
  const timing = leaseTiming(options.grace, options.ttl);
  const began = now();
  const waitUntil = began + duration('wait', options.wait ?? Infinity);
  const call = {daemon, name, options, timing, began, waitUntil};

  for (;;) {
    options.signal?.throwIfAborted();
    const entry = new Entry(call);
    let result: T;
    try {
      const grant = await entry.turn();
      // The lease has ended during the wait, for example because this process was paused.
      if (!grant) continue;
      result = await grant.run(work, options.signal);
    } finally {
      await within(LEAVE_WITHIN, entry.release());
    }
    // The function may have blocked the event loop, and kept the news from arriving earlier.
    if (entry.wasRevoked) throw new HoldLost(name, LEASE_ENDED);
    return result;
  }
}

/** One lease, and its entry in the queue. */
class Entry {
  /** True if the release has found that somebody else had ended the lease. */
  wasRevoked = false;
  readonly #call: Call;
  readonly #path: string;
  readonly #key = randomUUID();
  readonly #turn = deferred<Grant | undefined>();
  readonly #stream = new AbortController();
  /** Settles when the lease is known, or will never be. */
  readonly #entered = deferred<void>();
  #lease: string | undefined;
  /** True if a request may have created the lease. */
  #mayExist = false;
  #validUntil = -Infinity;
  /** When the stream has last named the entry. */
  #heardAt = -Infinity;
  /** The token, while the stream says that it holds. */
  #token: number | undefined;
  #grant: Grant | undefined;
  #isWaiting = true;
  #isReleased = false;
  #hasLeaseEnded = false;
  #openKeepalives = 0;
  #cancelKeepalive = (): void => {};

  constructor(call: Call) {
    this.#call = call;
    this.#path = `/v1/locks/${encode(call.name)}`;
  }

  /** Waits until the lock is held. Returns undefined if the lease has ended before. */
  async turn(): Promise<Grant | undefined> {
    const {daemon, options, began, waitUntil} = this.#call;
    const stopListening = onAbort(options.signal, () => this.#turn.reject(options.signal?.reason));
    // The daemon ends the wait, unless it hangs.
    const giveUp = Math.max(waitUntil, began + daemon.timeout) + RESPONSE_GRACE;
    const timeOut = (): void =>
      this.#turn.reject(new TimedOut('the wait has timed out, and the daemon is not responding'));
    const cancelTimer = giveUp === Infinity ? undefined : at(() => giveUp, timeOut);

    void this.#follow();
    try {
      return await this.#turn.promise;
    } finally {
      this.#isWaiting = false;
      stopListening();
      cancelTimer?.();
    }
  }

  /** Ends the lease, or gives up when it has expired anyway. */
  async release(): Promise<void> {
    const {daemon, timing} = this.#call;
    this.#isReleased = true;
    this.#cancelKeepalive();
    try {
      // Only the response to the open request, or to its repetition, names the lease.
      if (!this.#lease) await within(timing.ttl, this.#entered.promise);
      if (!this.#lease || this.#hasLeaseEnded) return;
      await daemon.retrying({method: 'DELETE', path: `/v1/leases/${this.#lease}`}, timing.ttl);
    } catch (error) {
      // A lease that has expired since the end of the function is no loss.
      this.wasRevoked = hasCode(error, 'lease_not_found') && now() < this.#validUntil;
    } finally {
      this.#stream.abort(null);
    }
  }

  /** Keeps a stream open. A holder needs one too, because a restarted sidecar forgets `pid`. */
  async #follow(): Promise<void> {
    const {daemon, timing} = this.#call;
    const {signal} = this.#stream;
    const silenceMax = (): number => (this.#grant ? Infinity : timing.silenceMax);
    let pause = pauses();
    while (!signal.aborted && (!this.#isReleased || (this.#mayExist && !this.#lease))) {
      const sent = now();
      try {
        await daemon.stream(this.#request(), silenceMax, message => {
          if (message.state !== 'lost') pause = pauses();
          this.#take(message, sent);
        });
      } catch (error) {
        if (signal.aborted || !this.#survives(error)) break;
      }
      this.#token = undefined;
      await within(sent + pause.next().value - now(), signal);
    }
    this.#entered.resolve();
  }

  #request(): Request {
    const {daemon, options, timing, waitUntil} = this.#call;
    const {slots, mode, info} = options;
    const wait = this.#grant ? undefined : durationText(waitUntil - now());
    const lease = this.#lease
      ? {lease: this.#lease}
      : {bind: 'none', ttl: durationText(timing.ttl)};
    const key = this.#lease ? undefined : this.#key;
    return {
      method: 'POST',
      path: this.#path,
      query: {pid: daemon.pid},
      headers: {'content-type': 'application/json', 'idempotency-key': key},
      body: JSON.stringify({...lease, slots, mode, info, wait}),
      signal: this.#stream.signal,
    };
  }

  /** Returns true if the request is to be repeated after this error. */
  #survives(error: unknown): boolean {
    const {daemon, began, waitUntil} = this.#call;
    if (hasCode(error, 'lease_not_found')) {
      this.#noteEnd();
      return false;
    }
    // Only the keepalives decide how long a holder may work.
    if (this.#grant) return true;

    this.#mayExist ||= error instanceof QuorumdError && error.applied === 'maybe';
    // A wrong socket path must not look like a long queue.
    const isUnreachable = error instanceof Connect && !this.#mayExist;
    const giveUp = isUnreachable ? Math.min(waitUntil, began + daemon.retryFor) : waitUntil;
    if (!isTransient(error) || now() >= giveUp) this.#turn.reject(error);
    return isTransient(error);
  }

  #take(message: Json, sent: number): void {
    const isHeld = message.state === 'held' || message.state === 'at_risk';
    if (message.state === 'lost') this.#token = undefined;
    if (!isHeld && message.state !== 'waiting') return;

    this.#heardAt = now();
    if (!this.#lease) {
      this.#lease = encode(text(message, 'lease'));
      this.#mayExist = true;
      this.#entered.resolve();
      this.#scheduleKeepalive(sent);
    }
    this.#token = isHeld ? integer(message, 'token') : undefined;
    if (this.#grant && this.#token !== this.#grant.fence.token) {
      this.#grant.revoke('its queue entry was released');
    }
    // The message may have waited in a buffer, but it is not older than its request.
    if (isHeld) this.#confirm(message, sent);
    if (isHeld && !this.#grant) void this.#keepAlive();
  }

  /** Notes the lease's validity, and begins the work if it has time for a renewal. */
  #confirm(response: Json, sent: number): void {
    const {name, timing} = this.#call;
    const validUntil = sent + trusted(integer(response, 'valid_for_ms'));
    this.#validUntil = Math.max(this.#validUntil, validUntil);
    this.#grant?.extend(validUntil);

    const token = this.#token;
    if (this.#grant || !this.#isWaiting || token === undefined) return;
    if (now() + timing.renewEvery < this.#validUntil - timing.grace) {
      this.#grant = new Grant({kind: 'lock', name, token}, this.#validUntil, timing.grace);
      this.#turn.resolve(this.#grant);
    }
  }

  #scheduleKeepalive(lastSent: number): void {
    if (this.#isReleased || this.#hasLeaseEnded) return;
    this.#cancelKeepalive = after(lastSent + this.#call.timing.renewEvery - now(), () => {
      this.#scheduleKeepalive(now());
      void this.#keepAlive();
    });
  }

  /** A lost lease must expire, so that a function that hangs cannot keep the lock. */
  async #keepAlive(): Promise<void> {
    if (this.#isReleased || this.#grant?.isActive === false) return;
    // A waiter that cannot hear of its turn would block all who wait behind it.
    if (!this.#grant && now() > this.#heardAt + this.#call.timing.ttl) return;
    if (this.#openKeepalives >= OPEN_KEEPALIVES_MAX) return;
    const sent = now();
    this.#openKeepalives++;
    try {
      const path = `/v1/leases/${this.#lease}/keepalive`;
      this.#confirm(await this.#call.daemon.once({method: 'POST', path}), sent);
    } catch (error) {
      if (hasCode(error, 'lease_not_found')) this.#noteEnd();
      else if (!isTransient(error)) this.#turn.reject(error);
    } finally {
      this.#openKeepalives--;
    }
  }

  #noteEnd(): void {
    this.#hasLeaseEnded = true;
    this.#cancelKeepalive();
    this.#grant?.revoke(LEASE_ENDED);
    this.#turn.resolve(undefined);
  }
}
