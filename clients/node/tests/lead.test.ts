// Tests `lead`.

import assert from 'node:assert/strict';
import {test} from 'node:test';
import {setTimeout as sleep} from 'node:timers/promises';
import {Client, Connect, HoldLost} from 'quorumd';
import {
  aborted,
  api,
  client,
  gate,
  LONG,
  program,
  proxy,
  suspendHost,
  unique,
  until,
} from './harness.js';

const STEADY = {grace: 1000, ...LONG};
const election = (name: string) => api('GET', `/v1/elections/${name}`);
const never = (): never => assert.fail('the work ran');

async function isEmpty(name: string): Promise<boolean> {
  const {leader, candidates} = await election(name);
  return !leader && !candidates?.length;
}

test('a leader renews until its cancelled function has ended, and then hands over', async () => {
  const [name, stop, began] = [unique(), new AbortController(), gate()];
  const events: string[] = [];
  const options = {...STEADY, value: 'a b&c', signal: stop.signal};
  const first = client.lead(name, options, async ({signal, remaining, fence}) => {
    began.open();
    await aborted(signal);
    const deadline = performance.now() + remaining();
    await until(() => performance.now() + remaining() > deadline + 400);
    await client.put(name, 'flushed', {fence: fence()});
    events.push('the first ends');
    await sleep(1, undefined, {signal});
  });
  await began.opened;
  assert.equal((await election(name)).leader?.value, 'a b&c');

  const second = client.lead(name, STEADY, () => events.push('the second begins'));
  await until(async () => (await election(name)).candidates?.length);
  stop.abort();
  await Promise.all([first, second]);
  assert.deepEqual(events, ['the first ends', 'the second begins']);
  await until(() => isEmpty(name));
});

test('a cancelled standby leaves the queue', async () => {
  const [name, stop] = [unique(), new AbortController()];
  await client.lead(name, STEADY, async () => {
    const standby = client.lead(name, {...STEADY, signal: stop.signal}, never);
    await until(async () => (await election(name)).candidates?.length);
    stop.abort();
    await standby;
    await until(async () => !(await election(name)).candidates?.length);
  });
});

test('an error of the function hands over, and ends the call', async () => {
  const name = unique();
  for (const error of [new RangeError(), new HoldLost('another lock', 'it was nested')]) {
    const call = client.lead(name, STEADY, () => Promise.reject(error));
    await assert.rejects(call, thrown => thrown === error);
    await until(() => isEmpty(name));
  }
});

test('after a loss that a renewal or a fence reveals, it campaigns again', async () => {
  const name = unique();
  const [tokens, losses]: [number[], HoldLost[]] = [[], []];
  const options = {...STEADY, onLost: (error: HoldLost) => losses.push(error)};
  await client.lead(name, options, async ({token, signal, fence}) => {
    if (tokens.push(token) === 3) return;
    await api('DELETE', `/v1/elections/${name}?token=${token}`);
    await (tokens.length === 1 ? aborted(signal) : client.put(name, 'x', {fence: fence()}));
  });
  assert.equal(new Set(tokens).size, 3);
  assert.equal(losses.length, 2);
  assert.equal(await client.get(name), undefined);
});

test('hanging requests do not delay the cancellation', async t => {
  const [name, link, began] = [unique(), await proxy(t), gate()];
  let isCancelled = false;
  const patient = new Client({socket: link.socket, timeout: 600_000});
  const options = {grace: 500, ttl: 3000, onLost: (error: HoldLost) => Promise.reject(error)};
  const first = patient.lead(name, options, async ({signal}) => {
    link.mode = 'hang';
    began.open();
    await aborted(signal);
    isCancelled = true;
  });
  const lost = assert.rejects(first, HoldLost);
  await began.opened;
  await client.lead(name, STEADY, () => assert(isCancelled));
  link.cut();
  await lost;
});

test('a missing daemon causes a warning, and a permanent error ends the call', async t => {
  const stop = new AbortController();
  const warn = t.mock.method(process, 'emitWarning', () => stop.abort());
  const missing = new Client({socket: `${client.socket}.missing`});
  await missing.lead('x', {...STEADY, signal: stop.signal}, never);
  assert(warn.mock.calls[0]?.arguments[0] instanceof Connect);
  await assert.rejects(client.lead('x'.repeat(2000), STEADY, never), {code: 'too_large'});
});

test('with withPid, the leadership of a killed process passes on', async t => {
  const name = unique();
  const leader = program(
    t,
    `import {Client} from 'quorumd';
    await new Client().withPid().lead('${name}', ${JSON.stringify(STEADY)}, () => {
      console.log('leads');
      return new Promise(() => {});
    });`,
  );
  await until(() => leader.output.includes('leads'));
  leader.child.kill('SIGKILL');
  await until(() => isEmpty(name));
});

test('a function that returns after a suspend has lost, and runs again', async () => {
  let [runs, losses] = [0, 0];
  await client.lead(unique(), {...STEADY, onLost: () => losses++}, () => {
    if (++runs === 1) suspendHost(LONG.ttl);
  });
  assert.deepEqual([runs, losses], [2, 1]);
});
