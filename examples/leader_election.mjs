#!/usr/bin/env node
// Several copies of a worker run, and only one works. Node 18 or later, no packages.
//
//     QUORUMD_SOCKET=/run/quorumd/quorumd.sock node leader_election.mjs reports alice
//
// The worker renews its lease between two steps of its work. It continues while its daemon restarts.
// Another copy takes over at once if this one exits, and after TTL seconds if it hangs or is killed.

import { readFileSync } from 'node:fs';
import http from 'node:http';
import { json } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';

const socketPath = process.env.QUORUMD_SOCKET ?? '/run/quorumd/quorumd.sock';
const [name = 'reports', me = `pid-${process.pid}`] = process.argv.slice(2);
const election = `/v1/elections/${encodeURIComponent(name)}`;
const TTL = Number(process.env.TTL ?? 10);
const STEP = 1; // The longest time, in seconds, that one step of the work takes.
if (!Number.isInteger(TTL) || TTL < 3 * STEP) {
  console.error(`TTL=${process.env.TTL} must be a number of seconds, and at least ${3 * STEP}`);
  process.exit(1);
}

class Lost extends Error {} // The lease, or its place in the election, has ended.
class Refused extends Error {} // Trying again would not help.

const stop = new AbortController();
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => stop.abort());

// Seconds since the host booted. The clock of Node does not count while the host sleeps.
const now = () => Number(readFileSync('/proc/uptime', 'ascii').split(' ')[0]);

async function request(method, path, body, options) {
  const answer = await new Promise((resolve, reject) => {
    // Without Node's pool of connections, which has a timeout of its own.
    const sent = http.request({ socketPath, method, path, agent: false, ...options }, resolve);
    sent.on('error', reject);
    sent.on('timeout', () => sent.destroy(new Error('no answer in time')));
    sent.end(JSON.stringify(body));
  });
  if (answer.statusCode < 400) return answer;
  const { code, status, detail } = await json(answer);
  if (code === 'lease_not_found') throw new Lost(detail);
  throw status === 429 || status >= 500 ? new Error(detail) : new Refused(detail);
}

const ask = async (method, path, body) => json(await request(method, path, body, { timeout: 1000 }));

async function* messages(stream) {
  let rest = '';
  for await (const chunk of stream.setEncoding('utf8')) {
    const lines = (rest + chunk).split('\n');
    rest = lines.pop();
    for (const line of lines) yield JSON.parse(line);
  }
}

// Returns the time until which the lease is certainly valid.
async function renew(lease) {
  const before = now(); // The answer may be old when it is read, so its time counts from here.
  const { valid_for_ms } = await ask('POST', `/v1/leases/${lease}/keepalive`);
  // A sixteenth is left out, because NTP may slow the clock of this host down.
  return before + (valid_for_ms / 1000) * (15 / 16);
}

// Waits until this worker leads, and returns its token. It leads until the lease ends.
async function campaign(lease) {
  const headers = { accept: 'application/x-ndjson' };
  const options = { headers, timeout: TTL * 1000, signal: stop.signal };
  const stream = await request('POST', election, { lease, value: me }, options);
  let position;
  for await (const message of messages(stream)) {
    if (['leader', 'at_risk'].includes(message.state)) return message.token;
    if (['lost', 'error'].includes(message.state)) throw new Lost(message.reason ?? message.detail);
    if (message.state === 'waiting' && message.position !== position) {
      position = message.position;
      console.log(`${me} waits, position ${position}`);
    }
    await renew(lease).catch(() => {}); // `waiting` arrives at least three times within TTL.
  }
  throw new Lost('the stream has ended');
}

// Works while no other copy can lead before the next step has ended.
async function lead(lease, token) {
  let until = 0;
  while (!stop.signal.aborted) {
    try {
      const renewed = await renew(lease);
      // A local read does not wait until this host has received the writes of other clients.
      const { leader } = await ask('GET', `${election}?consistency=local`);
      if (leader?.token !== token) throw new Lost('somebody has released the token');
      until = renewed;
    } catch (error) {
      // If the daemon does not respond, its last response remains valid.
      if (error instanceof Lost || error instanceof Refused) throw error;
    }
    if (now() + STEP > until) throw new Lost('the lease could not be renewed in time');
    if (!(await work(token))) throw new Lost('the database has refused the token');
  }
}

// One step. This process can be paused in the middle of it, so register the token with your
// database before you read, and send it with each write: docs/guarantees.md#fencing-tokens.
// Returns false if the database refuses the token.
async function work(token) {
  const time = () => (Date.now() / 1000).toFixed(3);
  const begin = time();
  await sleep(STEP * 250);
  console.log(`${me} worked from ${begin} to ${time()} with token ${token}`);
  return true;
}

while (!stop.signal.aborted) {
  try {
    const { lease } = await ask('POST', '/v1/leases', { ttl: `${TTL}s` });
    try {
      await lead(lease, await campaign(lease));
    } finally {
      // This lets the next copy in, so the work must have stopped by now.
      await ask('DELETE', `/v1/leases/${lease}`).catch(() => {});
    }
  } catch (error) {
    if (stop.signal.aborted) break;
    if (error instanceof Refused) {
      console.error(error.message);
      process.exit(1);
    }
    console.log(`${me} does not lead, tries again: ${error.message}`);
    await sleep(1000);
  }
}
