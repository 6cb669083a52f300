// Tests `get`, `put` and `delete`, and the HTTP below them.

import assert from 'node:assert/strict';
import {test} from 'node:test';
import {Client, Connect, Invalid, PreconditionFailed, TimedOut, Unexpected} from 'quorumd';
import {client, internal, proxy, serve, unique, until} from './harness.js';

test('odd names and values come back unchanged', async () => {
  const prefix = `${unique()}/`;
  const odd = ['..', 'a/../b', '/x//', '-a b+c', '%2F?&=#', '\r\n\0', '\ufeffä😀\u2028', '\udcff'];
  for (const key of ['.', '..', ...odd.map(name => prefix + name)]) {
    const text = `\ufeff${JSON.stringify(key)}`;
    const {revision} = await client.put(key, text);
    const record = await client.get(key);
    assert.deepEqual([record?.key, record?.text, record?.modRevision], [key, text, revision]);
    assert.equal((await client.delete(key)).deleted, 1);
    assert.equal(await client.get(key), undefined);
  }
});

test('large text and bytes that are not UTF-8 come back unchanged', async () => {
  const key = unique();
  for (const value of [Buffer.alloc(0), Buffer.from('😀ä'.repeat(100_000)), Buffer.of(255, 0)]) {
    await client.put(key, value);
    assert((await client.get(key))?.value.equals(value));
  }
  const record = await client.get(key);
  assert.throws(() => record?.text, Invalid);
});

test('a value that is too large gets the reason', async () => {
  const put = new Client().put(unique(), Buffer.alloc(20_000_000));
  await assert.rejects(put, {code: 'too_large', applied: 'no'});
});

test('conditions decide whether a write is applied', async () => {
  const key = unique();
  const {revision} = await client.put(key, '1', {ifAbsent: true});
  await assert.rejects(client.put(key, '2', {ifAbsent: true}), PreconditionFailed);
  await assert.rejects(client.put(key, '2', {ifRevision: 0}), PreconditionFailed);
  await client.put(key, '3', {ifRevision: revision});
  await assert.rejects(client.delete(key, {ifRevision: revision}), PreconditionFailed);
  assert.equal((await client.get(key))?.text, '3');
});

test('a mistyped condition writes nothing', async () => {
  const key = unique();
  const rounded = {fence: {kind: 'lock', name: 'x', token: 2 ** 53}};
  const fences = [{fence: () => {}}, {fence: null}, {fence: 5}, rounded];
  for (const options of [...fences, {if_revision: 1}, {ifRevision: '1\r\n'}, 7]) {
    await assert.rejects(client.put(key, 'x', options as never), Invalid);
  }
  for (const value of [5, undefined, {}, '\ud800']) {
    await assert.rejects(client.put(key, value as never), Invalid);
  }
  assert.equal(await client.get(key), undefined);
});

test('a write whose response is lost is applied once', async t => {
  const [key, link] = [unique(), await proxy(t)];
  link.mode = 'lose responses';
  const put = link.client.put(key, 'x', {ifAbsent: true});
  await until(() => client.get(key));
  link.mode = 'pass';
  link.cut();
  assert.equal((await put).revision, (await client.get(key))?.modRevision);
});

test('a connection that the daemon has just closed fails no request', async t => {
  const link = await proxy(t);
  const once = new Client({socket: link.socket});
  await once.put(unique(), 'x');
  link.cut();
  await once.put(unique(), 'x');
});

test('errors say whether a write may have been applied', async t => {
  const {socket} = await serve(t, () => {});
  const missing = new Client({socket: `${socket}.missing`}).put('x', 'y');
  await assert.rejects(missing, error => error instanceof Connect && error.applied === 'no');
  const hung = new Client({socket, timeout: 1}).put('x', 'y');
  await assert.rejects(hung, error => error instanceof TimedOut && error.applied === 'maybe');

  const stop = new AbortController();
  const cancelled = new Client({socket, retryFor: Infinity}).get('x', {signal: stop.signal});
  stop.abort(new RangeError());
  await assert.rejects(cancelled, RangeError);
});

test('a refused retry does not hide that a write may have been applied', async t => {
  const body = '{"status":403,"code":"forbidden","applied":"no"}';
  let requests = 0;
  const {socket} = await serve(t, connection =>
    connection.once('data', () => {
      const refusal = `HTTP/1.1 403 No\r\nContent-Length: ${body.length}\r\n\r\n${body}`;
      connection.end(++requests === 1 ? '' : refusal);
    }),
  );
  const put = new Client({socket, retryFor: Infinity}).put('x', 'y');
  await assert.rejects(put, {applied: 'maybe'});
  assert.equal(requests, 2);
});

test('the greatest revision is exact, and a greater one is not rounded', async t => {
  let revision = '9007199254740991';
  const {socket} = await serve(t, connection =>
    connection.on('data', () => {
      const body = `{"key":"x","value":"y","mod_revision":${revision}}`;
      connection.write(`HTTP/1.1 200 OK\r\nContent-Length: ${body.length}\r\n\r\n${body}`);
    }),
  );
  assert.equal(String((await new Client({socket}).get('x'))?.modRevision), revision);
  revision = '9007199254740993';
  await assert.rejects(new Client({socket}).get('x'), Unexpected);
});

test('a stream can be split at any byte', async () => {
  const {Response} = await internal('http.js');
  const head = 'HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n';
  const bytes = Buffer.from(`${head}b\r\n"😀"\n\n"ab\r\n3\r\nc"\n\r\n0\r\n\r\n`);
  for (let size = 1; size <= bytes.length; size++) {
    const lines: string[] = [];
    const response = new Response((line: string) => lines.push(line));
    for (let at = 0; at < bytes.length; at += size) {
      const part = Buffer.from(bytes.subarray(at, at + size));
      assert.equal(response.push(part), at + size >= bytes.length);
      part.fill(0);
    }
    assert.deepEqual(lines, ['"😀"', '"abc"']);
  }
});
