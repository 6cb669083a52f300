#!/usr/bin/env node
// Leader election in Node.js 18 or newer. Start several copies, and only one works at a time.
//
//     QUORUMD_SOCKET=quorumd-dev/n1/quorumd.sock node examples/leader/leader.mjs

import { randomUUID } from 'node:crypto';
import http from 'node:http';
import { json } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';

const socketPath = process.env.QUORUMD_SOCKET ?? '/run/quorumd/quorumd.sock';

async function request(method, path) {
  const options = { socketPath, path, method, signal: AbortSignal.timeout(5000) };
  const response = await new Promise((resolve, reject) => {
    http.request(options, resolve).on('error', reject).end();
  });
  const body = await json(response);
  if (response.statusCode !== 200) throw new Error(body.detail, { cause: response.statusCode });
  return body;
}

// Your work goes here. Finish before the deadline, and send the token with each database write.
async function work(deadline, token) {
  const now = Date.now();
  const left = Math.floor(deadline - performance.now());
  console.log(`${now} leading with token ${token} for ${left} ms`);
}

let stopping = false;
for (const name of ['SIGTERM', 'SIGINT']) process.on(name, () => (stopping = true));

const id = randomUUID(); // Two copies with the same id could both lead.
// pid hands over at exit. Omit it unless the work is fenced or idempotent, and in this process.
const path = `/v1/lead/billing?for=5s&wait=1s&id=${id}&pid=${process.pid}`;
let reported = '';
while (!stopping) {
  const deadline = performance.now() + 5000; // Read the clock before the request.
  const result = await request('POST', path).catch((error) => error);
  if (result instanceof Error) {
    const state = result.cause === 409 ? 'standing by' : `standing by: ${result.message}`;
    if (state !== reported) console.log(state);
    reported = state;
    if (result.cause === 409) continue; // The daemon has already waited.
  } else {
    reported = '';
    await work(deadline, result.token);
  }
  await sleep(1000);
}

// Without this request, the exit would count as a crash.
await request('DELETE', path).catch((error) => console.log(`cannot resign: ${error.message}`));
