#!/usr/bin/env node
// A lock in Node.js 18 or newer. Start several copies, and they take turns.
//
//     QUORUMD_SOCKET=quorumd-dev/n1/quorumd.sock node examples/lock/lock.mjs

import http from 'node:http';
import { json } from 'node:stream/consumers';

const socketPath = process.env.QUORUMD_SOCKET ?? '/run/quorumd/quorumd.sock';

async function call(method, path) {
  const options = { socketPath, path, method, signal: AbortSignal.timeout(30_000) };
  const response = await new Promise((resolve, reject) => {
    http.request(options, resolve).on('error', reject).end();
  });
  const body = await json(response);
  if (response.statusCode !== 200) throw new Error(body.detail);
  return body;
}

// Your work goes here. Finish before the deadline, and send the token with each database write.
async function work(deadline, token) {
  const now = Date.now();
  const left = Math.floor(deadline - performance.now());
  console.log(`${now} locked with token ${token} for ${left} ms`);
}

const sent = performance.now(); // Read the clock before the request.
// pid hands over at exit. Omit it unless the work is fenced or idempotent, and in this process.
const lock = await call('POST', `/v1/locks/order-17?for=5s&wait=20s&pid=${process.pid}`);
try {
  await work(sent + lock.until_ms, lock.token);
} finally {
  // If this fails, the lock ends by itself.
  await call('DELETE', `/v1/locks/order-17?token=${lock.token}`).catch(() => {});
}
