// Keeps a copy of the keys of a prefix, through a watch that continues after interruptions.

import {checkOptions, duration, integer, type Json, KeyRecord, keyOf, list} from './codec.js';
import type {Daemon, Request} from './daemon.js';
import {Broken, hasCode, Invalid, isTransient} from './errors.js';
import {at, type Deferred, deferred, inForeground, now, onAbort, pauses, within} from './wait.js';

// The daemon sends a message at least every 10 s.
const SILENCE_MAX = 15_000;
// An idle program should rarely wake up. `stale` itself does not depend on this timer.
const STALE_TICK = 5000;

export interface MirrorOptions {
  /** After how many milliseconds without a daemon or a leader it is stale. Default: 10000. */
  staleAfter?: number | undefined;
  /** Closes the mirror. */
  signal?: AbortSignal | undefined;
}

/** What a loop over a mirror gets. */
export interface MirrorState {
  /** The keys by their whole names. Later changes modify this map, a whole revision at a time. */
  readonly values: ReadonlyMap<string, KeyRecord>;
  readonly revision: number;
  readonly stale: boolean;
  /** The keys that were written or deleted since this loop's last state. At first, all keys. */
  readonly changed: ReadonlySet<string>;
}

/** The current keys of a prefix. It follows them, and keeps the process running, until `close`. */
export class Mirror implements AsyncIterable<MirrorState> {
  readonly #daemon: Daemon;
  readonly #prefix: string;
  readonly #staleAfter: number;
  #values = new Map<string, KeyRecord>();
  #revision = 0;
  /** Where the watch continues. Without a position, it begins with a snapshot. */
  #position: {from: number; epoch: number} | undefined;
  #snapshot = new Map<string, KeyRecord>();
  #hasState = false;
  #cancelStaleTimer: (() => void) | undefined;
  /** Since when the copy is unconfirmed. That is in the future while messages arrive. */
  #unconfirmedFrom = -Infinity;
  /** The keys that each loop has yet to learn of. */
  readonly #loops = new Set<Set<string>>();
  #changes = 0;
  #wakeup: Deferred<void> | undefined;
  readonly #closed = new AbortController();
  #failure: {error: unknown} | undefined;

  private constructor(daemon: Daemon, prefix: string, staleAfter: number) {
    this.#daemon = daemon;
    this.#prefix = prefix;
    this.#staleAfter = staleAfter;
  }

  /** Is `client.mirror`. */
  static async open(daemon: Daemon, prefix: string, options: MirrorOptions): Promise<Mirror> {
    checkOptions(options, ['staleAfter', 'signal']);
    if (typeof prefix !== 'string') throw new Invalid('the prefix must be a string');
    const mirror = new Mirror(daemon, prefix, duration('staleAfter', options.staleAfter ?? 10_000));
    const stopListening = onAbort(options.signal, () => mirror.close());
    void inForeground(mirror.#follow().finally(stopListening));

    await mirror.#changeAfter(0);
    if (!mirror.#hasState) throw mirror.#failure?.error ?? options.signal?.reason;
    return mirror;
  }

  /** The keys by their whole names. */
  get values(): ReadonlyMap<string, KeyRecord> {
    return this.#values;
  }

  /** The revision of the last snapshot or change. */
  get revision(): number {
    return this.#revision;
  }

  /** True if the values may be outdated, because of an outage or after `close`. */
  get stale(): boolean {
    return this.#closed.signal.aborted || now() >= this.#staleAt();
  }

  /** Stops following the keys, and ends all loops over the mirror. */
  close(): void {
    this.#closed.abort();
    this.#notify([]);
  }

  /** Yields the state at once, and whenever it has changed. A slow loop skips to the newest. */
  async *[Symbol.asyncIterator](): AsyncGenerator<MirrorState, void> {
    const unseen = new Set(this.#values.keys());
    this.#loops.add(unseen);
    try {
      while (!this.#closed.signal.aborted) {
        const [changes, changed] = [this.#changes, new Set(unseen)];
        unseen.clear();
        yield {values: this.#values, revision: this.#revision, stale: this.stale, changed};
        await this.#changeAfter(changes);
      }
    } finally {
      this.#loops.delete(unseen);
    }
    if (this.#failure) throw this.#failure.error;
  }

  async #changeAfter(changes: number): Promise<void> {
    if (this.#changes !== changes) return;
    this.#wakeup ??= deferred();
    await this.#wakeup.promise;
  }

  #notify(keys: string[]): void {
    for (const unseen of this.#loops) {
      for (const key of keys) unseen.add(key);
    }
    this.#changes++;
    this.#wakeup?.resolve();
    this.#wakeup = undefined;
  }

  #staleAt(): number {
    return this.#unconfirmedFrom + this.#staleAfter;
  }

  #startStaleTimer(): void {
    this.#cancelStaleTimer?.();
    this.#cancelStaleTimer = at(
      () => this.#staleAt(),
      () => this.#notify([]),
      STALE_TICK,
    );
  }

  #noteInterruption(): void {
    if (this.#unconfirmedFrom <= now()) return;
    this.#unconfirmedFrom = now();
    this.#startStaleTimer();
  }

  async #follow(): Promise<void> {
    const {signal} = this.#closed;
    const giveUp = now() + this.#daemon.retryFor;
    let pause = pauses();
    while (!signal.aborted) {
      try {
        await this.#daemon.stream(
          this.#request(),
          () => SILENCE_MAX,
          message => {
            pause = pauses();
            this.#take(message);
          },
        );
        throw new Broken('the daemon ended the stream');
      } catch (error) {
        const isCompacted = hasCode(error, 'compacted');
        if (isCompacted) this.#position = undefined;
        const mayRetry = isCompacted || (isTransient(error) && (this.#hasState || now() < giveUp));
        if (!mayRetry && !signal.aborted) {
          this.#failure = {error};
          this.close();
        }
      }

      this.#snapshot = new Map();
      this.#noteInterruption();
      await within(pause.next().value, signal);
    }
    this.#cancelStaleTimer?.();
  }

  #request(): Request {
    // A watch that resumes does not say when it has caught up, so only a snapshot ends staleness.
    if (this.stale) this.#position = undefined;
    const start = this.#position ?? {initial: true};
    const query = {prefix: this.#prefix, require_leader: true, ...start};
    return {method: 'GET', path: '/v1/watch', query, signal: this.#closed.signal};
  }

  #take(message: Json): void {
    const position = this.#position;
    if (message.type === 'resync') {
      this.#position = undefined;
      this.#snapshot = new Map();
      this.#noteInterruption();
    } else if (message.type === 'snapshot') {
      for (const document of list(message, 'keys')) {
        const record = new KeyRecord(document, integer(document, 'mod_revision'));
        this.#snapshot.set(record.key, record);
      }
    } else if (message.type === 'synced' && !position) {
      this.#installSnapshot(integer(message, 'revision'), integer(message, 'epoch'));
    } else if (position) {
      const time = now();
      if (time >= this.#staleAt()) throw new Broken('the watch has resumed too late');
      this.#unconfirmedFrom = time + SILENCE_MAX;
      if (message.type !== 'changes' && message.type !== 'progress') return;

      const revision = integer(message, 'revision');
      if (revision < position.from) return;
      position.from = revision + 1;
      if (message.type === 'changes') this.#applyChanges(revision, list(message, 'events'));
    }
  }

  #installSnapshot(revision: number, epoch: number): void {
    if (!this.#hasState) this.#values = this.#snapshot;
    const changed = this.#hasState ? this.#mergeSnapshot() : [];

    this.#snapshot = new Map();
    this.#position = {from: revision + 1, epoch};
    this.#revision = revision;
    this.#hasState = true;
    this.#unconfirmedFrom = now() + SILENCE_MAX;
    this.#startStaleTimer();
    this.#notify(changed);
  }

  /** Keeps the map that the program may refer to. Returns the keys that have changed. */
  #mergeSnapshot(): string[] {
    const changed = [...this.#values.keys()].filter(key => !this.#snapshot.has(key));
    for (const key of changed) this.#values.delete(key);
    for (const [key, record] of this.#snapshot) {
      // After a restore, the same revision can have another value.
      const old = this.#values.get(key);
      if (old?.modRevision === record.modRevision && old.value.equals(record.value)) continue;
      this.#values.set(key, record);
      changed.push(key);
    }
    return changed;
  }

  #applyChanges(revision: number, events: Json[]): void {
    const keys = events.map(event => {
      const key = keyOf(event);
      if (event.type === 'put') this.#values.set(key, new KeyRecord(event, revision));
      else this.#values.delete(key);
      return key;
    });
    this.#revision = revision;
    this.#notify(keys);
  }
}
