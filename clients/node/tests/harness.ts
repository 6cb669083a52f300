// What the tests share. `tests/daemon/api/node.rs` starts the sidecar that QUORUMD_SOCKET names.

import assert from 'node:assert/strict';
import {spawn} from 'node:child_process';
import {randomUUID} from 'node:crypto';
import {once} from 'node:events';
import {mkdtempSync, rmSync} from 'node:fs';
import {type IncomingMessage, request} from 'node:http';
import {syncBuiltinESMExports} from 'node:module';
import {connect, createServer, type Socket} from 'node:net';
import os from 'node:os';
import {json} from 'node:stream/consumers';
import type {TestContext} from 'node:test';
import {setTimeout as sleep} from 'node:timers/promises';
import {Client, type Hold, type LockOptions} from 'quorumd';

/** The time that only a failing test waits, and the life of leases that must not expire. */
export const PATIENCE = 60_000;
export const LONG = {ttl: 10 * PATIENCE};
export const client = new Client({retryFor: PATIENCE});
export const unique = (): string => randomUUID();

/** Imports a module that the package does not export. */
export function internal(name: string) {
  return import(new URL(name, import.meta.resolve('quorumd')).href);
}

export async function until(condition: () => unknown): Promise<void> {
  const giveUp = performance.now() + PATIENCE;
  while (!(await condition())) {
    assert(performance.now() < giveUp, `this did not become true: ${condition}`);
    await sleep(10);
  }
}

/** Waits for the event alone, which only a timer or a response of the library can cause. */
export async function aborted(signal: AbortSignal): Promise<void> {
  if (!signal.aborted) await once(signal, 'abort');
}

export function gate(): {opened: Promise<void>; open: () => void} {
  let open = (): void => {};
  const opened = new Promise<void>(resolve => {
    open = resolve;
  });
  return {opened, open};
}

interface View {
  holders?: {token: number; lease: string}[];
  waiters?: {token: number}[];
  leader?: {token: number; value: string} | null;
  candidates?: unknown[];
}

/** Sends a request without the library. */
export async function api(method: string, path: string): Promise<View> {
  const sent = request({socketPath: client.socket, method, path, agent: false}).end();
  const [response] = (await once(sent, 'response')) as [IncomingMessage];
  const document = (await json(response)) as View;
  assert([200, 404].includes(response.statusCode ?? 0), JSON.stringify(document));
  return document;
}

/** Returns the number of holders and waiters. */
export async function entries(name: string): Promise<number> {
  const {holders = [], waiters = []} = await api('GET', `/v1/locks/${name}`);
  return holders.length + waiters.length;
}

/** Holds a lock until `release` is called. */
export async function holding(name: string, options: LockOptions = {}) {
  const end = gate();
  let call!: Promise<void>;
  const hold = await new Promise<Hold>((resolve, reject) => {
    call = client.lock(name, {...LONG, ...options}, hold => {
      resolve(hold);
      return end.opened;
    });
    call.catch(reject);
  });
  const release = (): Promise<void> => {
    end.open();
    return call;
  };
  return {hold, release};
}

/** Advances the clock as a suspend does: timers and `performance.now` notice nothing. */
export function suspendHost(milliseconds: number): void {
  const {uptime} = os;
  os.uptime = () => uptime() + milliseconds / 1000;
  syncBuiltinESMExports();
}

/** Starts a server on a socket of its own, until the end of the test. */
export async function serve(test: TestContext, accept: (socket: Socket) => void) {
  const folder = mkdtempSync(`${os.tmpdir()}/q`);
  const sockets = new Set<Socket>();
  const server = createServer(socket => {
    sockets.add(socket.on('error', () => {}));
    accept(socket);
  });
  await once(server.listen(`${folder}/s`), 'listening');
  const cut = (): void => {
    for (const socket of sockets) socket.destroy();
  };
  test.after(() => {
    server.close();
    cut();
    rmSync(folder, {recursive: true});
  });
  return {socket: `${folder}/s`, cut};
}

/** Stands between a client and the sidecar. A test changes `mode` to cause a fault. */
export async function proxy(test: TestContext) {
  const mode = 'pass' as 'pass' | 'hang' | 'refuse' | 'lose responses';
  const state = {mode, requests: '', refusesLocks: false};
  const {socket, cut} = await serve(test, near => {
    if (state.mode === 'refuse') return void near.destroy();
    const far = connect(client.socket).on('error', () => {});
    near.on('data', data => {
      state.requests += data;
      if (state.refusesLocks && data.includes('POST /v1/locks/')) near.destroy();
      else if (state.mode !== 'hang') far.write(data);
    });
    far.on('data', data => state.mode === 'pass' && near.write(data));
    near.on('close', () => far.destroy());
    far.on('close', () => state.mode === 'pass' && near.end());
  });
  return Object.assign(state, {cut, socket, client: new Client({socket, retryFor: PATIENCE})});
}

/** Runs a program that can import the package, until the end of the test. */
export function program(test: TestContext, code: string) {
  const child = spawn(process.execPath, ['--input-type=module', '--eval', code], {
    cwd: new URL('.', import.meta.url),
  });
  test.after(() => child.kill('SIGKILL'));
  const running = {child, output: '', exit: once(child, 'close')};
  for (const stream of [child.stdout, child.stderr]) {
    stream.on('data', data => {
      running.output += data;
    });
  }
  return running;
}
