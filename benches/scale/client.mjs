// Calls the Node library for the benchmark, as client.py calls the Python library.

import {writeSync} from 'node:fs';
import {Socket} from 'node:net';
import {StringDecoder} from 'node:string_decoder';
import {Client} from 'quorumd';

const LONG = 600_000;
const client = new Client({socket: process.argv[2], timeout: 60_000});
const waiters = [];
let states;

const lock = (name, slots) => client.lock(name, {ttl: LONG, slots}, hold => hold.token);

const methods = {
  put: (key, value) => client.put(key, value),
  get: async key => (await client.get(key))?.text,
  delete: key => client.delete(key),
  async mirror(prefix) {
    states = (await client.mirror(prefix))[Symbol.asyncIterator]();
    const texts = Object.create(null);
    for (const record of (await states.next()).value.values.values())
      texts[record.key] = record.text;
    return texts;
  },
  next_mirrored: async key => (await states.next()).value.values.get(key).text,
  lock,
  async lead(name) {
    let token;
    await client.lead(name, {grace: 1000}, hold => {
      token = hold.token;
    });
    return token;
  },
  join: (_kind, name, slots) => waiters.push(lock(name, slots)),
  turns: () => Promise.all(waiters),
};

// The benchmark sends a line only after the result of the one before.
let line = '';
const decoder = new StringDecoder();

async function receive(length, buffer) {
  line += decoder.write(buffer.subarray(0, length));
  if (!line.endsWith('\n')) return;
  const [method, ...parameters] = JSON.parse(line);
  line = '';
  writeSync(1, `${JSON.stringify((await methods[method](...parameters)) ?? null)}\n`);
}

// The streams behind `process.stdin` would cost more than some of the calls.
new Socket({fd: 0, writable: false, onread: {buffer: Buffer.alloc(65_536), callback: receive}});
