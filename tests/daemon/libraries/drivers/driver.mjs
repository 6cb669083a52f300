// The driver of the Node library. mod.rs describes its commands and reports.
import {createInterface} from 'node:readline';
import {setTimeout as sleep} from 'node:timers/promises';
import {Client, HoldLost, LockNotHeld} from 'quorumd';

const grace = 500;
const plain = new Client({retryFor: 60_000});
const client = process.env.QUORUMD_DRIVER === 'pid' ? plain.withPid() : plain;

class Call {
  controller = new AbortController();

  constructor(id) {
    this.id = id;
  }

  say(report, at = Date.now()) {
    console.log(`${at} ${this.id} ${report}`);
  }

  work = async hold => {
    this.isFinished = false;
    this.fence = hold.fence();
    this.say(`began ${hold.token}`);
    while (!this.isFinished) {
      const at = Date.now();
      this.say(`${hold.signal.aborted ? 'stops' : 'works'} ${Math.floor(hold.remaining())}`, at);
      await sleep(50);
    }
    this.say('ended');
  };

  async run(verb, name, ttl, slots) {
    const {signal} = this.controller;
    if (verb === 'lock') return client.lock(name, {ttl, grace, slots, signal}, this.work);
    if (verb === 'lead') return client.lead(name, {ttl, grace, signal}, this.work);
    for await (const {values, stale} of await client.mirror(name, {staleAfter: 1000, signal})) {
      const pairs = [...values].map(([key, record]) => `${key}=${record.text}`);
      this.say(`is ${stale ? 'stale' : 'current'} ${pairs.sort().join(',')}`);
    }
  }

  report(word, promise, success, known, failure) {
    promise.then(
      () => this.say(`${word} ${success}`),
      error => this.say(`${word} ${error instanceof known ? failure : error}`),
    );
  }
}

const calls = new Map();
for await (const line of createInterface({input: process.stdin})) {
  const [id, verb, name, ttl, slots] = line.split(' ');
  const call = calls.get(id) ?? new Call(id);
  calls.set(id, call);
  if (verb === 'cancel') {
    call.controller.abort();
  } else if (verb === 'finish') {
    call.isFinished = true;
  } else if (verb === 'write') {
    const written = client.put(name, '', {fence: call.fence});
    call.report('write', written, 'admitted', LockNotHeld, 'refused');
  } else {
    const ran = call.run(verb, name, Number(ttl), Number(slots));
    call.report('returned', ran, 'ok', HoldLost, 'lost');
  }
}
process.exit();
