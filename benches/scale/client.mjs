// Calls the Node library for the benchmark, as client.py calls the Python library.

import {writeSync} from 'node:fs';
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
    for (const [key, record] of (await states.next()).value.values) texts[key] = record.text;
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
process.stdin.setEncoding('utf8').on('data', async text => {
  line += text;
  if (!line.endsWith('\n')) return;
  const [method, ...parameters] = JSON.parse(line);
  line = '';
  writeSync(1, `${JSON.stringify((await methods[method](...parameters)) ?? null)}\n`);
});
