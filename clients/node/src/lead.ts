// Campaigns through `/v1/lead/{name}`, and renews the steps while a function runs.
//
// The leadership is lost at the latest when only the grace is left of its last step. A refusal does
// not take that time away, because a sidecar hands over only when the granted steps have ended.

import {randomUUID} from 'node:crypto';
import {checkOptions, durationText, encode, integer} from './codec.js';
import {type Daemon, LEAVE_WITHIN, type Request} from './daemon.js';
import {Connect, HoldLost, isTransient, LockHeld, messageOf} from './errors.js';
import {Grant, type Work} from './hold.js';
import {type StepTiming, stepTiming} from './timing.js';
import {now, onAbort, within} from './wait.js';

// A standby that leaves waits for its open request.
const WAIT_MAX = 2000;
// The shortest time from one request to its repetition, because a request can fail at once.
const REPEAT_AFTER = 200;

export interface LeadOptions {
  /** The milliseconds that the function needs to stop. */
  grace: number;
  /** After how many milliseconds a dead host is replaced. Default: 7800 plus 1.2 times `grace`. */
  ttl?: number | undefined;
  /** A value to publish while this copy leads, such as its address. */
  value?: string | undefined;
  /** Stops the function, waits for it, and hands over. */
  signal?: AbortSignal | undefined;
  /** Gets each loss after the function has ended. If it throws, `lead` ends. Default: a warning. */
  onLost?: ((error: HoldLost) => unknown) | undefined;
}

/** One call of `lead`. */
export class Candidate {
  readonly #daemon: Daemon;
  readonly #name: string;
  readonly #options: LeadOptions;
  readonly #timing: StepTiming;
  readonly #step: Request;
  #id = randomUUID();
  readonly #openRequests = new Set<Promise<unknown>>();
  #hasWarned = false;

  constructor(daemon: Daemon, name: string, options: LeadOptions) {
    checkOptions(options, ['grace', 'ttl', 'value', 'signal', 'onLost']);
    this.#daemon = daemon;
    this.#name = name;
    this.#options = options;
    this.#timing = stepTiming(options.grace, options.ttl);
    const times = {for: durationText(this.#timing.length), ttl: durationText(this.#timing.ttl)};
    const query = {...times, value: options.value, pid: daemon.pid};
    this.#step = {method: 'POST', path: `/v1/lead/${encode(name)}`, query};
  }

  async run(work: Work<unknown>): Promise<void> {
    const {signal, onLost = (error: HoldLost) => process.emitWarning(error)} = this.#options;
    let resignation: Request | undefined;
    try {
      for (let grant = await this.#campaign(); grant; grant = await this.#campaign()) {
        try {
          void this.#renew(grant);
          await grant.run(work, signal);
          return;
        } catch (error) {
          if (error instanceof HoldLost && grant.wasLost) {
            await onLost(error);
          } else if (!isCausedBy(signal, error)) {
            // This keeps the host in the list of services, so that operators miss it.
            const path = `/v1/elections/${encode(this.#name)}`;
            resignation = {method: 'DELETE', path, query: {token: grant.fence.token}};
            throw error;
          }
        }
      }
    } finally {
      // A request that arrived after the DELETE would join the queue again.
      await within(LEAVE_WITHIN, Promise.allSettled(this.#openRequests));
      // If this fails, the queue entry expires by itself.
      await within(LEAVE_WITHIN, this.#daemon.once(resignation ?? this.#departure()));
    }
  }

  #departure(): Request {
    return {method: 'DELETE', path: this.#step.path, query: {id: this.#id}};
  }

  /** Leaves the queue. Steps that are always late would begin no work, but keep others out. */
  async #makeWay(): Promise<void> {
    process.emitWarning(`the steps of ${this.#name} arrive too late, so others may lead`);
    await within(LEAVE_WITHIN, this.#daemon.once(this.#departure()));
    // The DELETE may still arrive, and must not end a later step.
    this.#id = randomUUID();
  }

  /** Waits for this candidate's turn. Returns undefined once the caller's signal is aborted. */
  async #campaign(): Promise<Grant | undefined> {
    const {signal} = this.#options;
    const {length, grace, firstStepAgeMax} = this.#timing;
    let sent = -Infinity;
    let lateSteps = 0;
    while (!signal?.aborted) {
      const sentBefore = sent;
      sent = now();
      try {
        const token = await unlessAborted(this.#request({...this.#step, wait: WAIT_MAX}), signal);
        if (token !== undefined && now() < sent + firstStepAgeMax) {
          return new Grant({kind: 'election', name: this.#name, token}, sent + length, grace);
        }
        if (token !== undefined && ++lateSteps % 2 === 0) await this.#makeWay();
      } catch (error) {
        if (!(isTransient(error) || error instanceof LockHeld)) throw error;
        // A wrong socket path must not look like a healthy standby.
        if (error instanceof Connect && !this.#hasWarned) {
          this.#hasWarned = true;
          process.emitWarning(error);
        }
        // An early refusal means that it is this candidate's turn, so only a second one pauses.
        const pause = (error instanceof LockHeld ? sentBefore : sent) + REPEAT_AFTER - now();
        if (pause > 0) await within(pause, signal);
      }
    }
    return undefined;
  }

  /** Goes on after the caller's signal, because the function may need any time to stop. */
  async #renew(grant: Grant): Promise<void> {
    const {length, renewEvery, retryEvery} = this.#timing;
    let due = grant.validUntil - length + renewEvery;
    for (await within(due - now()); grant.isActive; await within(due - now())) {
      const sent = now();
      try {
        const token = await this.#request(this.#step);
        if (token === grant.fence.token) grant.extend(sent + length);
        else grant.revoke(`its candidate has the new token ${token}`);
        due = sent + renewEvery;
      } catch (error) {
        if (!isTransient(error)) grant.lose(messageOf(error));
        due = sent + retryEvery;
      }
    }
  }

  /** Returns the token of a granted step. */
  async #request(request: Request): Promise<number> {
    const response = this.#daemon.once({...request, query: {...request.query, id: this.#id}});
    this.#openRequests.add(response);
    try {
      return integer(await response, 'token');
    } finally {
      this.#openRequests.delete(response);
    }
  }
}

/** Node's own functions wrap the signal's reason in an error, as its `cause`. */
function isCausedBy(signal: AbortSignal | undefined, error: unknown): boolean {
  if (!signal?.aborted) return false;
  const {name, cause} = Object(error) as Partial<Error>;
  return error === signal.reason || cause === signal.reason || name === 'AbortError';
}

function unlessAborted<T>(promise: Promise<T>, signal?: AbortSignal): Promise<T | undefined> {
  return new Promise((resolve, reject) => {
    const stopListening = onAbort(signal, () => resolve(undefined));
    promise.then(resolve, reject).finally(stopListening);
  });
}
