#!/usr/bin/env node
// Live configuration in Node.js 18 or newer. Prints all keys below app/ as they change.
//
//     QUORUMD_SOCKET=quorumd-dev/n1/quorumd.sock node examples/config/config.mjs

import http from 'node:http';
import { json } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';

const socketPath = process.env.QUORUMD_SOCKET ?? '/run/quorumd/quorumd.sock';

async function get(path) {
  const options = { socketPath, path, signal: AbortSignal.timeout(70_000) };
  const response = await new Promise((resolve, reject) => {
    http.request(options, resolve).on('error', reject).end();
  });
  const body = await json(response);
  if (response.statusCode !== 200) throw new Error(body.detail);
  return body;
}

let state = { revision: 0, epoch: 0 };
while (true) {
  try {
    const position = `wait_after=${state.revision}&epoch=${state.epoch}`;
    state = await get(`/v1/kv?prefix=app/&${position}&timeout=50s`);
    const values = Object.fromEntries(state.keys.map(({ key, value }) => [key, value]));
    console.log(`configuration: ${JSON.stringify(values)}`);
  } catch (error) {
    console.log(`keeping the last values: ${error.message}`);
    await sleep(1000);
  }
}
