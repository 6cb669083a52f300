// The errors. Each states if the failed write may have been applied.

/** The base of all errors of this package. */
export class QuorumdError extends Error {
  override readonly name: string = this.constructor.name;
  /** For a write: `no` if it was certainly not applied, `maybe` if it was or still may be. */
  readonly applied: 'no' | 'maybe' = 'no';
  /** The code of the daemon's error, if the daemon responded with one. */
  readonly code: string | undefined;
  /** True if the same request may succeed a little later. */
  readonly isTransient: boolean = false;
}

/** The daemon could not be reached. Nothing was sent. */
export class Connect extends QuorumdError {
  override readonly isTransient = true;
}

/** The connection broke before the response was complete. */
export class Broken extends QuorumdError {
  override readonly applied = 'maybe';
  override readonly isTransient = true;
}

/** The daemon did not respond in time. */
export class TimedOut extends QuorumdError {
  override readonly applied = 'maybe';
  override readonly isTransient = true;
}

/** The client rejected an argument, and sent nothing. */
export class Invalid extends QuorumdError {}

/** The daemon's response does not follow the API. */
export class Unexpected extends QuorumdError {
  override readonly applied = 'maybe';
}

/** The program can no longer rely on a lock or on its leadership. */
export class HoldLost extends QuorumdError {
  constructor(
    readonly lock: string,
    readonly reason: string,
    options?: {cause?: unknown},
  ) {
    super(`${JSON.stringify(lock)} is no longer held: ${reason}`, options);
  }
}

/** The daemon responded with an error. Codes that programs often handle have subclasses. */
export class Problem extends QuorumdError {
  override readonly applied: 'no' | 'maybe';
  override readonly code: string;
  override readonly isTransient: boolean;

  /** `problem` is the daemon's document, with details such as `holders` or `mod_revision`. */
  constructor(readonly problem: Readonly<Record<string, unknown>>) {
    const {title, detail, code, status, applied} = problem;
    super([title, detail].filter(Boolean).join(': '));
    this.code = String(code);
    this.applied = applied === 'maybe' || (!applied && status === 504) ? 'maybe' : 'no';
    this.isTransient = status === 429 || status === 503 || status === 504 || code === 'lagged';
  }
}

/** The access rules do not allow the request. */
export class Forbidden extends Problem {}

/** The lock was not free within `wait`. `problem.holders` has up to 10 holders. */
export class LockHeld extends Problem {}

/** The token of a `fence` does not hold its lock or lead its election. */
export class LockNotHeld extends Problem {
  /** The fence of the refused write. */
  fence: unknown;
}

/** `ifAbsent` or `ifRevision` does not hold. `problem.mod_revision` is that of the key. */
export class PreconditionFailed extends Problem {}

const BY_CODE = new Map<unknown, typeof Problem>([
  ['forbidden', Forbidden],
  ['lock_held', LockHeld],
  ['lock_not_held', LockNotHeld],
  ['precondition_failed', PreconditionFailed],
]);

export function problemOf(document: Record<string, unknown>): Problem {
  return new (BY_CODE.get(document.code) ?? Problem)(document);
}

export function isTransient(error: unknown): error is QuorumdError {
  return error instanceof QuorumdError && error.isTransient;
}

export function hasCode(error: unknown, code: string): boolean {
  return error instanceof Problem && error.code === code;
}

export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
