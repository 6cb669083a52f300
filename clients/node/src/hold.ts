// Runs a function under a lock or a leadership, and tells it when to stop.
//
// The deadline needs no response and no timer: every question reads the clock. So neither a hanging
// request, nor a blocked event loop, nor a suspended host can hide a loss.

import {HoldLost, LockNotHeld} from './errors.js';
import {at, now, onAbort} from './wait.js';

/** The condition that a token holds a lock or leads an election. */
export interface Fence {
  readonly kind: 'lock' | 'election';
  readonly name: string;
  readonly token: number;
}

/** The right to work, under one token. Its members can be destructured. */
export interface Hold {
  /** The fencing token, which is greater than those of all earlier holders. */
  readonly token: number;
  /** Is aborted when the work must stop: after a loss, or with the caller's signal. */
  readonly signal: AbortSignal;
  /** Returns the milliseconds for which nobody else can hold. The last `grace` is for stopping. */
  readonly remaining: () => number;
  /** Throws the signal's reason if the work must stop. After a loss, that is `HoldLost`. */
  readonly check: () => void;
  /** Returns the `fence` for writes that only this holder may make. */
  readonly fence: () => Fence;
}

/** The function that `lead` or `lock` runs. It must await everything that it starts. */
export type Work<T> = (hold: Hold) => T | PromiseLike<T>;

/** The state of a lock or leadership while its function runs. A loss is final. */
export class Grant {
  readonly fence: Fence;
  readonly #grace: number;
  #validUntil: number;
  #loss: HoldLost | undefined;
  #hasEnded = false;
  #stop: {reason: unknown} | undefined;
  /** Is created on demand, because a signal costs more than the rest of a short lock. */
  #controller: AbortController | undefined;

  constructor(fence: Fence, validUntil: number, grace: number) {
    this.fence = Object.freeze(fence);
    this.#validUntil = validUntil;
    this.#grace = grace;
  }

  /** True until the grant is lost, or its function has ended. */
  get isActive(): boolean {
    if (now() >= this.#validUntil - this.#grace) this.lose('it was not renewed in time');
    return !this.#loss && !this.#hasEnded;
  }

  get wasLost(): boolean {
    return this.#loss !== undefined;
  }

  get validUntil(): number {
    return this.#validUntil;
  }

  /** A renewal that arrives after the deadline changes nothing. */
  extend(validUntil: number): void {
    if (this.isActive) this.#validUntil = Math.max(this.#validUntil, validUntil);
  }

  /** Stops the work. The granted time stays valid. */
  lose(reason: string): void {
    if (this.#loss || this.#hasEnded) return;
    this.#loss = new HoldLost(this.fence.name, reason);
    this.#abort(this.#loss);
  }

  /** Stops the work, because somebody else may already hold. */
  revoke(reason: string): void {
    this.#validUntil = -Infinity;
    this.lose(reason);
  }

  /** Returns only when the function has ended. Throws `HoldLost` after a loss, whatever it did. */
  async run<T>(work: Work<T>, signal: AbortSignal | undefined): Promise<T> {
    const deadline = (): number => this.#validUntil - this.#grace;
    const cancelTimer = at(deadline, () => this.isActive);
    const stopListening = onAbort(signal, () => this.#abort(signal?.reason));
    try {
      // The process may have been paused since the grant arrived.
      this.#check();
      const result = await work(this.#hold());
      if (!this.isActive) throw this.#loss;
      return result;
    } catch (error) {
      if (error instanceof LockNotHeld && error.fence === this.fence) {
        this.revoke('a write with its fence was refused');
      }
      if (this.isActive || !this.#loss || error === this.#loss) throw error;
      throw new HoldLost(this.fence.name, this.#loss.reason, {cause: error});
    } finally {
      cancelTimer();
      stopListening();
      this.#hasEnded = true;
      this.#validUntil = -Infinity;
      // This stops what the function has started and not awaited.
      if (this.#controller) this.#stopReason();
    }
  }

  #hold(): Hold {
    const signal = (): AbortSignal => this.#signal();
    return {
      token: this.fence.token,
      get signal() {
        return signal();
      },
      remaining: () => Math.max(0, Math.floor(this.#validUntil - now())),
      check: () => this.#check(),
      fence: () => this.fence,
    };
  }

  #check(): void {
    const stop = this.#stopReason();
    if (stop) throw stop.reason;
  }

  #stopReason(): {reason: unknown} | undefined {
    if (!this.#stop && !this.isActive) {
      this.#abort(this.#loss ?? new HoldLost(this.fence.name, 'its function has ended'));
    }
    return this.#stop;
  }

  #abort(reason: unknown): void {
    if (this.#stop) return;
    this.#stop = {reason};
    this.#controller?.abort(reason);
  }

  #signal(): AbortSignal {
    if (this.#controller) return this.#controller.signal;
    this.#controller = new AbortController();
    const {signal} = this.#controller;
    if (this.#stop) this.#controller.abort(this.#stop.reason);

    // A loop that never lets a timer run must still see the loss in the signal.
    const afterClock = (name: keyof AbortSignal): PropertyDescriptor => ({
      get: () => {
        this.#stopReason();
        return Reflect.get(AbortSignal.prototype, name, signal);
      },
    });
    return Object.defineProperties(signal, {
      aborted: afterClock('aborted'),
      reason: afterClock('reason'),
      throwIfAborted: {value: () => this.#check()},
    });
  }
}
