// Derives the times of `lead` and `lock` from their grace and their TTL, in milliseconds.
//
// The other libraries have the same rules, and `timings.txt` in the Rust client checks all of them.

import {duration} from './codec.js';
import {Invalid} from './errors.js';

// The first part of a step without a TTL.
const RENEW_WITHIN = 4000;
// Bounds the time until a leader learns of a move or a pause.
const RENEW_EVERY_MAX = 500;
// How long a Raft election interrupts renewals at the default timings.
const ELECTION = 1200;
// Sidecars refuse a shorter TTL of a leader, and a longer step.
const TTL_MIN = 2000;
const STEP_MAX = 12 * 60 * 60 * 1000;

/** A step has two parts. A renewal must be granted within the first. The second is the grace. */
export interface StepTiming {
  /** Undefined leaves the TTL to the sidecar. */
  ttl: number | undefined;
  grace: number;
  /** The parameter `for`. */
  length: number;
  renewEvery: number;
  /** The shortest time from a renewal that has failed to the next one. */
  retryEvery: number;
  /** The age from which a first step begins no work, because it leaves no time for a renewal. */
  firstStepAgeMax: number;
}

export function stepTiming(wantedGrace: number, wantedTtl?: number): StepTiming {
  const grace = Math.ceil(duration('grace', wantedGrace));
  if (grace > STEP_MAX - RENEW_WITHIN) {
    throw new Invalid(`grace ${grace} is too long: use at most ${STEP_MAX - RENEW_WITHIN} ms`);
  }

  const ttl = wantedTtl === undefined ? undefined : coveringTtl(grace, wantedTtl);
  // The longest step that a TTL covers is five sixths of it.
  const renewWithin = ttl === undefined ? RENEW_WITHIN : Math.floor((ttl * 5) / 6) - grace;
  const renewEvery = Math.min(Math.floor(renewWithin / 8), RENEW_EVERY_MAX);
  return {
    ttl,
    grace,
    length: renewWithin + grace,
    renewEvery,
    retryEvery: Math.floor((renewEvery * 2) / 5),
    firstStepAgeMax: ttl === undefined ? renewWithin : renewWithin / 2,
  };
}

function coveringTtl(grace: number, wanted: number): number {
  const ttl = Math.floor(duration('ttl', wanted));
  const largest = (STEP_MAX * 6) / 5;
  if (ttl > largest) throw new Invalid(`ttl ${wanted} is too long: use at most ${largest} ms`);

  // A leader tolerates an outage of three quarters of the step's first part.
  const shortestStep = grace + (ELECTION * 4) / 3;
  const smallest = Math.max(Math.ceil((shortestStep * 6) / 5), TTL_MIN);
  if (ttl < smallest) {
    throw new Invalid(
      `ttl ${wanted} is too short for grace ${grace}, because a Raft election could stop the ` +
        `work: use at least ${smallest} ms`,
    );
  }
  return ttl;
}

export interface LeaseTiming {
  ttl: number;
  grace: number;
  renewEvery: number;
  /** The silence after which a waiter has missed two messages. */
  silenceMax: number;
}

export function leaseTiming(wantedGrace: number | undefined, wantedTtl = 10_000): LeaseTiming {
  const ttl = Math.floor(duration('ttl', wantedTtl));
  if (ttl < 1000 || ttl > 86_400_000) {
    throw new Invalid(`ttl must be from 1000 to 86400000 ms, not ${wantedTtl}`);
  }
  const grace = duration('grace', wantedGrace ?? ttl / 10);
  if (grace > ttl / 3) throw new Invalid(`grace ${grace} needs a ttl of ${grace * 3} ms`);
  const silenceMax = 2 * Math.min(ttl / 3, 3000) + 1000;
  return {ttl, grace, renewEvery: Math.min(ttl / 10, 5000), silenceMax};
}

/** Returns the part of a lease's `valid_for_ms` that is safe even if NTP slows our clock. */
export function trusted(validFor: number): number {
  return (validFor * 15) / 16;
}
