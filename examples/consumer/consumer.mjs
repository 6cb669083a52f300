#!/usr/bin/env node
// A leader that works for hours, in Node.js 18 or newer. Start several copies: only one consumes.
//
//     QUORUMD_SOCKET=quorumd-dev/n1/quorumd.sock node examples/consumer/consumer.mjs

import { randomUUID } from 'node:crypto';
import http from 'node:http';
import { json } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';

const GRACE = 2000; // The milliseconds that your work needs to stop.
const RENEW_WITHIN = 4000; // Covers the pause between renewals, an outage of 3 s, and a retry.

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

// Your work goes here. End within GRACE of the abort, and send the token with each database write.
// Do not block the event loop, which runs the renewals and the timer.
async function work(signal, token) {
  try {
    while (!signal.aborted) {
      console.log(`${Date.now()} consuming with token ${token}`);
      await sleep(500, null, { signal });
    }
  } finally {
    await sleep(200); // Stands for your clean-up.
    console.log(`${Date.now()} stopped with token ${token}`);
  }
}

// Runs the work, and renews the step until the work has ended or the leadership is lost.
async function lead(shutdown, path, token, stopAt) {
  const controller = new AbortController();
  const abort = () => controller.abort();
  shutdown.addEventListener('abort', abort);
  let timer = setTimeout(abort, stopAt - performance.now()); // Fires even while a request hangs.

  let hasEnded = false;
  const working = work(controller.signal, token)
    .catch((error) => {
      if (error.name !== 'AbortError') throw error; // Ends the process, as a crash.
    })
    .finally(() => (hasEnded = true));

  await sleep(500);
  while (!hasEnded && performance.now() < stopAt) {
    const sent = performance.now();
    const result = await request('POST', path).catch((error) => error); // wait would delay a 409.
    if (result instanceof Error && result.cause !== 409) {
      await sleep(200);
      continue;
    }
    if (result.token !== token || performance.now() >= stopAt) break;

    stopAt = sent + RENEW_WITHIN;
    clearTimeout(timer);
    timer = setTimeout(abort, stopAt - performance.now());
    await sleep(500);
  }

  abort();
  clearTimeout(timer);
  shutdown.removeEventListener('abort', abort);
  await working;
}

const shutdown = new AbortController();
for (const name of ['SIGTERM', 'SIGINT']) process.on(name, () => shutdown.abort());

const id = randomUUID(); // Two copies with the same id could both lead.
// pid hands over at exit. Omit it unless the work is fenced or idempotent, and in this process.
const path = `/v1/lead/orders?for=${RENEW_WITHIN + GRACE}ms&id=${id}&pid=${process.pid}`;
let reported = '';
while (!shutdown.signal.aborted) {
  const stopAt = performance.now() + RENEW_WITHIN; // Read the clock before the request.
  const result = await request('POST', `${path}&wait=1s`).catch((error) => error);
  if (result instanceof Error) {
    const state = result.cause === 409 ? 'standing by' : `standing by: ${result.message}`;
    if (state !== reported) console.log(state);
    reported = state;
    if (result.cause !== 409) await sleep(1000); // After a 409, the daemon has already waited.
  } else if (performance.now() < stopAt && !shutdown.signal.aborted) {
    reported = '';
    await lead(shutdown.signal, path, result.token, stopAt);
  }
}

// Without this request, the exit would count as a crash.
await request('DELETE', path).catch((error) => console.log(`cannot resign: ${error.message}`));
