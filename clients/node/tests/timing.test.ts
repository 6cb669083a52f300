// Checks the derived times against the vectors that all libraries share.

import assert from 'node:assert/strict';
import {readFileSync} from 'node:fs';
import {test} from 'node:test';
import {Invalid} from 'quorumd';
import {client, internal} from './harness.js';

const {stepTiming} = await internal('timing.js');

test('the times of lead are those of the shared vectors', () => {
  const text = readFileSync(`${process.env.CARGO_MANIFEST_DIR}/src/client/timings.txt`, 'utf8');
  const rows = text.split('\n').filter(line => /^\d/.test(line));
  assert(rows.length > 20);
  for (const row of rows) {
    const [grace, ttl, ...expected] = row.trim().split(/ +/);
    const derive = () => stepTiming(Number(grace), ttl === '-' ? undefined : Number(ttl));
    const bound = {needs: 'least', allows: 'most'}[expected[0] ?? ''];
    if (bound) {
      assert.throws(derive, new RegExp(`use at ${bound} ${expected[1]} ms`), row);
      continue;
    }
    const timing = derive();
    const within = timing.length - timing.grace;
    const outage = within - 2 * timing.renewEvery;
    const found = [timing.length, within, timing.renewEvery, timing.retryEvery, outage];
    assert.deepEqual([...found, timing.firstStepAgeMax], expected.map(Number), row);
  }
});

test('invalid times and unknown options are refused', async () => {
  const work = () => assert.fail('the work ran');
  const ofLock = [{ttl: 10}, {ttl: Number.NaN}, {ttl: '5s'}, {grace: 4000}, {wait: -1}, {tll: 1}];
  for (const options of ofLock) {
    await assert.rejects(client.lock('x', options as never, work), Invalid);
  }
  for (const options of [{}, undefined, {grace: Infinity}, {grace: 0, ttl: 3}]) {
    await assert.rejects(client.lead('x', options as never, work), Invalid);
  }
});
