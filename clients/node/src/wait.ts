// The clock, and all ways to wait.
//
// No timer or socket of this package keeps the process running, so a release that continues in the
// background delays no exit. `inForeground` keeps it running for as long as a caller waits.

import {uptime} from 'node:os';
import {performance} from 'node:perf_hooks';
import {clearTimeout, setInterval, setTimeout} from 'node:timers';

/** Node would fire a longer timer at once. */
export const TIMER_MAX = 2 ** 31 - 1;

let bootOffset = -Infinity;

/** Returns the milliseconds since the host booted, including suspend, like `CLOCK_BOOTTIME`. */
export function now(): number {
  // Only `uptime` counts a suspend, but it has steps of 10 ms. The precise clock fills them in.
  const coarse = uptime() * 1000;
  const precise = performance.now();
  bootOffset = Math.max(bootOffset, coarse - precise);
  return precise + bootOffset;
}

/** Calls a function after a time that need not count a suspend. Returns how to cancel it. */
export function after(milliseconds: number, action: () => void): () => void {
  const timer = setTimeout(action, Math.min(Math.max(milliseconds, 1), TIMER_MAX)).unref();
  return () => clearTimeout(timer);
}

/**
 * Calls a function when `now()` reaches a deadline that may move. Returns how to cancel it.
 *
 * Timers stand still while the host is suspended, so it reads the clock at every `tick`.
 */
export function at(deadline: () => number, action: () => void, tick = 250): () => void {
  const arm = (): (() => void) =>
    after(Math.min(deadline() - now(), tick), () => {
      if (now() >= deadline()) action();
      else cancel = arm();
    });
  let cancel = arm();
  return () => cancel();
}

const listeners = new WeakMap<AbortSignal, Set<() => void>>();

/** Calls a function once a signal is aborted, even if it already is. Returns how to cancel it. */
export function onAbort(signal: AbortSignal | undefined, action: () => void): () => void {
  if (signal?.aborted) action();
  if (!signal || signal.aborted) return () => {};

  // Node warns of a leak at the eleventh listener, and many calls may share a signal.
  const actions = listeners.get(signal) ?? new Set();
  if (!listeners.has(signal)) {
    listeners.set(signal, actions);
    signal.addEventListener('abort', () => {
      for (const each of actions) each();
    });
  }
  actions.add(action);
  return () => actions.delete(action);
}

/** Waits until a promise settles or a signal is aborted, but at most for the given time. */
export async function within(
  milliseconds: number,
  event?: Promise<unknown> | AbortSignal,
): Promise<void> {
  const {promise, resolve} = deferred<void>();
  const cancelTimer = after(milliseconds, resolve);
  const stopListening = onAbort(event instanceof Promise ? undefined : event, resolve);
  if (event instanceof Promise) event.catch(() => {}).then(() => resolve());
  await promise;
  cancelTimer();
  stopListening();
}

/** Yields the pauses between the attempts of one request. */
export function* pauses(): Generator<number, never> {
  for (let pause = 50; ; pause = Math.min(pause * 2, 1000)) yield pause;
}

export interface Deferred<T> {
  promise: Promise<T>;
  resolve: (value: T) => void;
  reject: (error: unknown) => void;
}

/** Is `Promise.withResolvers`, which Node 20 lacks. */
export function deferred<T>(): Deferred<T> {
  let settlers!: Omit<Deferred<T>, 'promise'>;
  const promise = new Promise<T>((resolve, reject) => {
    settlers = {resolve, reject};
  });
  return {promise, resolve: settlers.resolve, reject: settlers.reject};
}

const anchor = setInterval(() => {}, TIMER_MAX).unref();
let foregroundCalls = 0;

/** Keeps the process running until the promise settles. */
export async function inForeground<T>(call: Promise<T>): Promise<T> {
  if (foregroundCalls++ === 0) anchor.ref();
  try {
    return await call;
  } finally {
    if (--foregroundCalls === 0) anchor.unref();
  }
}
