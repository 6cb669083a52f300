// Tests `lock`.

import assert from 'node:assert/strict';
import {test} from 'node:test';
import {Client, Connect, type Hold, HoldLost, LockHeld, LockNotHeld, TimedOut} from 'quorumd';
import {
  aborted,
  api,
  client,
  entries,
  gate,
  holding,
  LONG,
  program,
  proxy,
  suspendHost,
  unique,
  until,
} from './harness.js';

const never = (): never => assert.fail('the work ran');

async function revokeHolder(name: string): Promise<void> {
  const {holders} = await api('GET', `/v1/locks/${name}`);
  await api('DELETE', `/v1/leases/${holders?.[0]?.lease}`);
}

test('calls of one process take turns in order, even after their connections broke', async t => {
  const [name, link] = [unique(), await proxy(t)];
  const first = await holding(name);
  const events: string[] = [];
  const calls: Promise<number>[] = [];
  for (const index of [0, 1, 2]) {
    const work = async ({token, fence}: Hold): Promise<number> => {
      events.push(`${index} begins`);
      await client.put(name, 'x', {fence: fence()});
      events.push(`${index} ends`);
      return token;
    };
    calls.push(link.client.lock(name, LONG, work));
    await until(async () => (await entries(name)) === index + 2);
  }
  link.cut();
  await first.release();

  const tokens = [first.hold.token, ...(await Promise.all(calls))];
  assert.equal(events.join(), '0 begins,0 ends,1 begins,1 ends,2 begins,2 ends');
  assert(tokens.every((token, index) => token > (tokens[index - 1] ?? 0)));
  await until(async () => (await entries(name)) === 0);
});

test('an uncontended lock takes two requests, and is released after an error', async t => {
  const [name, link] = [unique(), await proxy(t)];
  const failing = link.client.lock(name, LONG, () => Promise.reject(new RangeError()));
  await assert.rejects(failing, RangeError);
  await until(async () => (await entries(name)) === 0);
  assert.equal(link.requests.match(/(POST \/v1\/locks|DELETE \/v1\/leases)/g)?.length, 2);
  assert.doesNotMatch(link.requests, /POST \/v1\/leases\?/);
});

test('slots and shared holders admit several callers, and wait limits the others', async () => {
  for (const options of [{slots: 2}, {mode: 'shared'}] as const) {
    const name = unique();
    const holders = [await holding(name, options), await holding(name, options)];
    const slots = 'slots' in options ? 2 : 1;
    for (const wait of [0, 50]) {
      await assert.rejects(client.lock(name, {...LONG, slots, wait}, never), LockHeld);
    }
    await until(async () => (await entries(name)) === 2);
    for (const holder of holders) await holder.release();
  }
});

test('renewals move the deadline', async () => {
  await client.lock(unique(), {ttl: 30_000}, async ({remaining}) => {
    const deadline = performance.now() + remaining();
    await until(() => performance.now() + remaining() > deadline + 1000);
  });
});

test('a former holder is stopped and fenced', async () => {
  const name = unique();
  const {hold, release} = await holding(name);
  await release();
  assert(hold.signal.aborted);
  assert.equal(hold.remaining(), 0);
  assert.throws(hold.check, HoldLost);
  await assert.rejects(client.put(name, 'x', {fence: hold.fence()}), LockNotHeld);
  await assert.rejects(client.delete(name, {fence: hold.fence()}), LockNotHeld);
});

test('a cancelled function keeps its lock until it has ended', async () => {
  const [name, stop] = [unique(), new AbortController()];
  const {hold, release} = await holding(name, {signal: stop.signal});
  stop.abort(new RangeError());
  assert(hold.signal.reason instanceof RangeError);
  await assert.rejects(client.lock(name, {wait: 200}, never), LockHeld);
  await client.put(name, 'flushed', {fence: hold.fence()});
  await release();
});

test('cancelled waiters leave the queue, and share their signal without a warning', async t => {
  const warn = t.mock.method(process, 'emitWarning');
  const [name, stop] = [unique(), new AbortController()];
  const first = await holding(name);
  const wait = () => client.lock(name, {...LONG, signal: stop.signal}, never);
  const calls = Array.from({length: 12}, () => assert.rejects(wait(), RangeError));
  await until(async () => (await entries(name)) === 13);
  // This one has not seen its lease yet.
  calls.push(assert.rejects(wait(), RangeError));
  stop.abort(new RangeError());
  await Promise.all(calls);
  await until(async () => (await entries(name)) === 1);
  assert.equal(warn.mock.callCount(), 0);
  await first.release();
});

test('a grant whose response is lost is found again, also to release it', async t => {
  for (const isCancelled of [false, true]) {
    const [name, link, stop] = [unique(), await proxy(t), new AbortController()];
    link.mode = 'lose responses';
    const call = link.client.lock(name, {...LONG, signal: stop.signal}, () => 'ran');
    const outcome = call.catch(() => 'cancelled');
    await until(() => entries(name));
    if (isCancelled) stop.abort();
    link.mode = 'pass';
    link.cut();
    assert.equal(await outcome, isCancelled ? 'cancelled' : 'ran');
    await until(async () => (await entries(name)) === 0);
  }
});

test('a waiter whose lease has ended enters again', async () => {
  const name = unique();
  const first = await holding(name);
  const call = client.lock(name, LONG, () => 'ran');
  await until(async () => (await entries(name)) === 2);
  const {waiters} = await api('GET', `/v1/locks/${name}`);
  await api('DELETE', `/v1/locks/${name}?token=${waiters?.[0]?.token}`);
  await first.release();
  assert.equal(await call, 'ran');
});

test('a waiter that cannot hear of its turn lets its lease expire', async t => {
  const [name, link] = [unique(), await proxy(t)];
  const first = await holding(name);
  const call = link.client.lock(name, {ttl: 3000, grace: 100}, () => 'ran');
  await until(() => link.requests.includes('/keepalive'));
  link.refusesLocks = true;
  link.cut();
  await until(async () => (await entries(name)) === 1);
  link.refusesLocks = false;
  await first.release();
  assert.equal(await call, 'ran');
});

test('a revoked lock cancels its function, whose error is the cause', async () => {
  const name = unique();
  const call = client.lock(name, LONG, async ({signal, remaining}) => {
    await revokeHolder(name);
    await aborted(signal);
    throw new RangeError(`${remaining()} ms remain`);
  });
  await assert.rejects(call, error => {
    return error instanceof HoldLost && String(error.cause) === 'RangeError: 0 ms remain';
  });
});

test('a revocation that only the release reveals is a loss', async t => {
  const [name, link] = [unique(), await proxy(t)];
  const call = link.client.lock(name, LONG, async () => {
    link.mode = 'refuse';
    link.cut();
    await revokeHolder(name);
    link.mode = 'pass';
  });
  await assert.rejects(call, HoldLost);
});

test('hanging requests do not delay the cancellation', async t => {
  const [name, link] = [unique(), await proxy(t)];
  const began = gate();
  let isCancelled = false;
  const patient = new Client({socket: link.socket, timeout: 600_000});
  const first = patient.lock(name, {ttl: 3000, grace: 1000}, async ({signal}) => {
    link.mode = 'hang';
    began.open();
    await aborted(signal);
    isCancelled = true;
  });
  const lost = assert.rejects(first, HoldLost);
  await began.opened;
  assert(await client.lock(name, LONG, () => isCancelled));
  await lost;
});

test('a blocked event loop hides no loss', async () => {
  const sleeper = new Int32Array(new SharedArrayBuffer(4));
  const looks = [
    (signal: AbortSignal) => assert(signal.aborted),
    (signal: AbortSignal) => assert.throws(() => signal.throwIfAborted(), HoldLost),
    () => {},
  ];
  for (const look of looks) {
    const call = client.lock(unique(), {ttl: 2000}, ({signal, remaining}) => {
      Atomics.wait(sleeper, 0, 0, remaining());
      look(signal);
    });
    await assert.rejects(call, error => error instanceof HoldLost && !error.cause);
  }
});

test('only a daemon that was never reached ends an unlimited wait', async t => {
  const link = await proxy(t);
  await assert.rejects(new Client({socket: `${link.socket}.missing`}).lock('x', never), Connect);
  await assert.rejects(client.lock('x', {slots: 0}, never), {code: 'invalid_request'});
  link.mode = 'hang';
  const hasty = new Client({socket: link.socket, timeout: 1});
  await assert.rejects(hasty.lock('x', {wait: 0}, never), TimedOut);
});

test('with withPid, the lock of a killed process passes on', async t => {
  const name = unique();
  const holder = program(
    t,
    `import {Client} from 'quorumd';
    await new Client().withPid().lock('${name}', {ttl: ${LONG.ttl}}, () => {
      console.log('holds');
      return new Promise(() => {});
    });`,
  );
  await until(() => holder.output.includes('holds'));
  await assert.rejects(client.lock(name, {wait: 0}, never), LockHeld);
  holder.child.kill('SIGKILL');
  await until(async () => (await entries(name)) === 0);
});

test('a suspended host hides no loss', async () => {
  const call = client.lock(unique(), LONG, async ({signal}) => {
    const event = aborted(signal);
    suspendHost(LONG.ttl);
    await event;
  });
  await assert.rejects(call, HoldLost);
});
