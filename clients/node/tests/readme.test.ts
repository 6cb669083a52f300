// Runs the code of the README. `tests/daemon/api/packages.rs` runs its first example.

import assert from 'node:assert/strict';
import {readFileSync} from 'node:fs';
import {test} from 'node:test';
import {api, client, entries, program, until} from './harness.js';

const readme = readFileSync(new URL('../README.md', import.meta.resolve('quorumd')), 'utf8');
const blocks = Array.from(readme.matchAll(/```js\n(.*?)```/gs), match => match[1] ?? '');
const [, scheduler = '', mirror, keys, ...others] = blocks;
const CLIENT = "import {Client} from 'quorumd'; const client = new Client();";

test('the scheduler follows its settings, and hands over on SIGTERM', async t => {
  assert(scheduler.split('\n').length < 40);
  const first = program(t, scheduler);
  await until(() => client.get('exports/last'));
  const second = program(t, scheduler);
  await until(async () => (await api('GET', '/v1/elections/scheduler')).candidates?.length);
  await client.put('shop/target', 'archive');

  for (const copy of [first, second]) {
    await until(() => copy.output.includes('exporting to archive'));
    copy.child.kill('SIGTERM');
    assert.deepEqual(await copy.exit, [0, null], copy.output);
  }
  await until(async () => (await entries('export')) === 0);
});

test('the other examples work', async t => {
  assert.deepEqual(others, []);
  const counter = program(t, CLIENT + keys);
  assert.deepEqual(await counter.exit, [0, null], counter.output);

  await client.put('shop/color', 'blue');
  const follower = program(t, CLIENT + mirror);
  await until(() => follower.output.includes('shop/color blue'));
  await client.delete('shop/color');
  await until(() => follower.output.includes('shop/color was deleted'));
});
