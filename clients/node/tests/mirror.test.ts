// Tests `mirror`.

import assert from 'node:assert/strict';
import {test} from 'node:test';
import {Client, Connect, Forbidden, type Mirror} from 'quorumd';
import {client, PATIENCE, proxy, serve, suspendHost, unique, until} from './harness.js';

function texts({values}: Mirror, prefix = ''): Record<string, string> {
  return Object.fromEntries([...values].map(([key, it]) => [key.slice(prefix.length), it.text]));
}

test('a loop gets all keys, and then those that it has missed', async () => {
  const prefix = `${unique()}/`;
  await client.put(`${prefix}a`, '1');
  await client.put(`${prefix}\udcff`, '2');
  const mirror = await client.mirror(prefix);
  const loop = mirror[Symbol.asyncIterator]();
  assert.deepEqual(texts(mirror, prefix), {a: '1', '\udcff': '2'});
  assert.equal((await loop.next()).value?.changed.size, 2);

  await client.delete(`${prefix}a`);
  const {revision} = await client.put(`${prefix}b`, '3');
  await until(() => mirror.revision === revision);
  assert.deepEqual((await loop.next()).value?.changed, new Set([`${prefix}a`, `${prefix}b`]));
  assert.deepEqual(texts(mirror, prefix), {'\udcff': '2', b: '3'});
  assert.equal(mirror.values.get(`${prefix}b`)?.modRevision, revision);

  const last = loop.next();
  assert(!mirror.stale);
  mirror.close();
  assert((await last).done && mirror.stale);
});

test('a short outage is resumed, and a long one is reported', async t => {
  for (const staleAfter of [PATIENCE, 0]) {
    const [prefix, link] = [`${unique()}/`, await proxy(t)];
    await client.put(`${prefix}gone`, '1');
    await client.put(`${prefix}same`, '2');
    const mirror = await link.client.mirror(prefix, {staleAfter, signal: t.signal});
    const loop = mirror[Symbol.asyncIterator]();
    await loop.next();

    link.mode = 'refuse';
    link.cut();
    if (staleAfter === 0) assert((await loop.next()).value?.stale);
    await client.delete(`${prefix}gone`);
    link.mode = 'pass';

    const {value} = await loop.next();
    assert.deepEqual([value?.stale, value?.changed], [false, new Set([`${prefix}gone`])]);
    assert.deepEqual(texts(mirror, prefix), {same: '2'});
    assert.equal(/&from=\d+&epoch=\d+/.test(link.requests), staleAfter > 0);
    mirror.close();
  }
});

test('half a snapshot is never seen, a restore is, and a permanent error ends it', async t => {
  const part = (key: string, value: string) => ({
    type: 'snapshot',
    keys: [{key, value, mod_revision: 5}],
  });
  const synced = {type: 'synced', revision: 5, epoch: 1};
  const streams = [
    [part('half', '0')],
    [part('a', 'old'), synced, {type: 'error', code: 'compacted', status: 410}],
    [part('a', 'restored'), synced],
    [{type: 'error', code: 'forbidden', status: 403}],
  ];
  const {socket} = await serve(t, connection =>
    connection.on('data', () => {
      const body = streams.shift()?.map(message => `${JSON.stringify(message)}\n`);
      connection.write(`HTTP/1.1 200 OK\r\ncontent-length: ${body?.join('').length}\r\n\r\n`);
      connection.write(body?.join('') ?? '');
    }),
  );

  const mirror = await new Client({socket, retryFor: PATIENCE}).mirror('', {staleAfter: PATIENCE});
  const seen: unknown[] = [];
  await assert.rejects(async () => {
    for await (const {changed} of mirror) seen.push([[...changed], texts(mirror)]);
  }, Forbidden);
  assert.deepEqual(seen, [
    [['a'], {a: 'old'}],
    [['a'], {a: 'restored'}],
  ]);
  assert(mirror.stale);
});

test('a mirror that cannot begin throws', async () => {
  await assert.rejects(new Client({socket: `${client.socket}.missing`}).mirror('x'), Connect);
  const signal = AbortSignal.abort(new RangeError());
  await assert.rejects(client.mirror('x', {signal}), RangeError);
});

test('after a suspend, it is stale until it has a new snapshot', async () => {
  const prefix = `${unique()}/`;
  const mirror = await client.mirror(prefix);
  suspendHost(PATIENCE);
  assert(mirror.stale);
  await client.put(`${prefix}a`, '1');
  await until(() => !mirror.stale);
  assert.deepEqual(texts(mirror, prefix), {a: '1'});
  mirror.close();
});
