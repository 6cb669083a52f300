// Uses the TypeScript client that .ci/generated-clients generates from docs/openapi.yaml.

import { Configuration, ElectionsApi, KeysApi, LocksApi } from "./quorumd";

// Node's own types would be another download.
declare const require: (name: string) => any;
const assert = require("node:assert/strict");
const { once } = require("node:events");
const http = require("node:http");
const { env } = require("node:process");
const { buffer } = require("node:stream/consumers");

/** Node's `fetch` cannot connect to a Unix socket. */
async function fetchApi(url: RequestInfo | URL, init?: RequestInit): Promise<Response> {
  const body = new Uint8Array(await new Request(url, init).arrayBuffer());
  const options = { socketPath: env.QUORUMD_SOCKET, method: init?.method, headers: init?.headers };
  const [response] = await once(http.request(url, options).end(body), "response");
  const { statusCode: status, headers } = response;
  return new Response(await buffer(response), { status, headers });
}

async function useKeys(keys: KeysApi) {
  const key = "ts/color";
  const written = await keys.putKey({ key, body: new Blob(["blue"]) });
  assert.equal(await (await keys.getKey({ key })).text(), "blue");

  const [listed] = (await keys.listKeys({ prefix: "ts/", waitAfter: 0 })).keys;
  assert.deepEqual([listed.value, listed.modRevision], ["blue", written.modRevision]);

  for (const expected of [true, false]) {
    const swap = await keys.executeTransaction({
      txnRequest: {
        _if: [{ key, field: "mod_revision", op: "==", value: written.modRevision }],
        then: [{ put: { key, value: "green" } }],
      },
    });
    assert.equal(swap.succeeded, expected);
  }
}

async function useLocks(locks: LocksApi) {
  const request = { name: "ts", _for: "1h" };
  const timed = await locks.acquireLock(request);
  assert.ok("untilMs" in timed && timed.untilMs > 0);
  await assert.rejects(locks.acquireLock(request), (error: any) => error.response.status === 409);
  await locks.releaseLock({ name: "ts", token: timed.token });

  const held = await locks.acquireLock({ name: "ts", acquireRequest: { bind: "process" } });
  assert.ok("lease" in held && held.token > timed.token);
}

async function useElections(elections: ElectionsApi) {
  const step = await elections.lead({ name: "ts", _for: "1h", id: "a" });
  assert.ok(step.token > 0);
  assert.equal((await elections.getElection({ name: "ts" })).leader?.token, step.token);
}

async function main() {
  const config = new Configuration({ fetchApi });
  await useKeys(new KeysApi(config));
  await useLocks(new LocksApi(config));
  await useElections(new ElectionsApi(config));
}

main();
