// Leader election, locks and live configuration through the quorumd sidecar on this host.

export type {CallOptions, ClientOptions, PutOptions, WriteOptions} from './client.js';
export {Client} from './client.js';
export type {KeyRecord} from './codec.js';
export {
  Broken,
  Connect,
  Forbidden,
  HoldLost,
  Invalid,
  LockHeld,
  LockNotHeld,
  PreconditionFailed,
  Problem,
  QuorumdError,
  TimedOut,
  Unexpected,
} from './errors.js';
export type {Fence, Hold, Work} from './hold.js';
export type {LeadOptions} from './lead.js';
export type {LockOptions} from './lock.js';
export type {Mirror, MirrorOptions, MirrorState} from './mirror.js';
