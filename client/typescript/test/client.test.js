// Tests of what is specific to JavaScript. The conformance suite covers the protocol.

import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import { test } from "node:test";
import { AccessError, Client, increment, LeaseLostError, StarlingError, UnavailableError } from "starling-client";

const version = { "x-starling-context": "c", etag: '"1"', "starling-fence": "1" };
const sibling = { value: "not JSON", encoding: "utf-8" };
const conflict = { status: 300, context: "c", siblings: [sibling, sibling] };
const reply = (status) => new Response(null, { status, headers: version });

/** Returns a bucket whose requests go to `respond`, and the list of those requests. */
function open(respond, { resolve, ...options } = {}) {
  const requests = [];
  const fetch = async (_, request) => {
    requests.push(request);
    return respond(request);
  };
  return [new Client("node", { timeoutMs: 1000, ...options, fetch }).bucket("b", { resolve }), requests];
}

test("values are encoded by type, and never stored as {}", async () => {
  const [bucket, requests] = open(() => reply(204));
  for (const value of [undefined, new Blob(["a"]), new ArrayBuffer(1), { tags: new Set() }, [NaN]]) {
    await assert.rejects(bucket.put("k", value), TypeError);
  }
  for (const value of [Buffer.from("a"), "1", { at: new Date(0) }]) await bucket.put("k", value);
  assert.deepEqual(
    requests.map(({ body, headers }) => `${Buffer.from(body)} ${headers.get("content-type")}`),
    ["a application/octet-stream", "1 text/plain; charset=utf-8", '{"at":"1970-01-01T00:00:00.000Z"} application/json'],
  );
});

test("what the batch route cannot express is rejected, and not ignored", async () => {
  const [bucket, requests] = open(() => reply(204));
  await assert.rejects(bucket.put("..", "a", { ifAbsent: true }), TypeError);
  await assert.rejects(bucket.watch(".").next(), RangeError);
  await assert.rejects(bucket.get("😀".slice(0, 1)), RangeError);
  assert.equal(requests.length, 0);
});

test("a 401 is retried once with a new token", async () => {
  const [bucket, requests] = open(() => reply(401), { token: async () => crypto.randomUUID() });
  await assert.rejects(bucket.get("k"), AccessError);
  assert.equal(new Set(requests.map(({ headers }) => headers.get("authorization"))).size, 2);
});

test("a failing token function does not hide an earlier attempt", async () => {
  const tokens = ["t"];
  const [bucket] = open(() => reply(502), { token: () => tokens.pop().trim() });
  await assert.rejects(bucket.add("k"), { name: "AccessError", maybeApplied: true });
});

test("an increment is not retried after the device slept", async (t) => {
  const [bucket, requests] = open(() => reply(502));
  t.mock.method(Date, "now", () => 3_600_000 * requests.length);
  await assert.rejects(bucket.add("k"), UnavailableError);
  assert.equal(requests.length, 1);
});

test("a signal ends a request and a backoff, and keeps no listener", async () => {
  const hang = ({ signal }) => once(signal, "abort").then(() => signal.throwIfAborted());
  for (const respond of [hang, () => new Response(null, { status: 503, headers: { "retry-after": "600" } })]) {
    const stop = new AbortController();
    setImmediate(() => stop.abort(new Error("stopped")));
    await assert.rejects(open(respond)[0].watch("k", stop).next(), /stopped/);
    assert.deepEqual(getEventListeners(stop.signal, "abort"), []);
  }
});

test("a feed joins characters across chunks, and leaving it closes its connection", async () => {
  const bytes = [...Buffer.from('{"type":"delete","key":"é"}\n')];
  const body = new ReadableStream({ start: (out) => bytes.forEach((byte) => out.enqueue(Uint8Array.of(byte))) });
  const [bucket, requests] = open(() => new Response(body, { headers: { "content-type": "application/x-ndjson" } }));
  for await (const event of bucket.changes()) {
    assert.equal(event.key, "é");
    break;
  }
  assert.ok(requests[0].signal.aborted);
});

test("a watch does not spin on an unchanged ETag", async () => {
  const watch = open(() => reply(200))[0].watch("k");
  await watch.next();
  await assert.rejects(watch.next(), StarlingError);
});

test("a lock is released after an exception, and lost after blocking code", async (t) => {
  const [bucket, requests] = open(({ method }) => reply(method === "GET" ? 404 : 204));
  await assert.rejects(
    bucket.lock("k", () => JSON.parse("")),
    SyntaxError,
  );
  assert.equal(requests.at(-1).method, "DELETE");
  const block = () => {
    const later = performance.now() + 15_000;
    t.mock.method(performance, "now", () => later);
  };
  await assert.rejects(bucket.lock("k", block), LeaseLostError);
});

test("a lock is lost after the machine slept", async (t) => {
  const [bucket] = open(({ method }) => reply(method === "GET" ? 404 : 204));
  const later = Date.now() + 3_600_000;
  const suspend = () => t.mock.method(Date, "now", () => later);
  await assert.rejects(bucket.lock("k", suspend), LeaseLostError);
});

test("a lock's signal aborts after the machine slept, long before the next renewal", { timeout: 30_000 }, async (t) => {
  const [bucket] = open(({ method }) => reply(method === "GET" ? 404 : 204));
  const later = Date.now() + 3_600_000;
  const suspend = ({ signal }) => {
    t.mock.method(Date, "now", () => later);
    return once(signal, "abort");
  };
  await assert.rejects(bucket.lock("k", suspend, { ttlMs: 600_000 }), LeaseLostError);
});

test("a failing resolver does not hide the writes of a batch", async () => {
  const [bucket] = open(() => Response.json({ results: [conflict, { status: 204 }] }), { resolve: ([s]) => s.json() });
  const batch = bucket.batch([
    { op: "get", key: "a" },
    { op: "put", key: "b", value: "1" },
  ]);
  await assert.rejects(batch, { name: "BatchError", maybeApplied: true });
});

test("a list of siblings is not taken for their content", async () => {
  const respond = () => Response.json(conflict, { status: 300, headers: version });
  await assert.rejects(open(respond, { resolve: (siblings) => siblings.slice(-1) })[0].get("k"), TypeError);
});

test("a delta that JSON would round is rejected", async () => {
  const [bucket] = open(() => reply(204));
  await assert.rejects(bucket.add("k", 2 ** 60), RangeError);
  await assert.rejects(bucket.batch([{ op: "add", key: "k", delta: 2 ** 60 }]), RangeError);
  assert.throws(() => increment("n", 2 ** 60), RangeError);
});

test("the timeout and the signal end the wait for a token", async () => {
  const token = () => new Promise(() => {});
  await assert.rejects(open(reply, { token, timeoutMs: 100 })[0].get("k"), AccessError);
  const stop = new AbortController();
  setImmediate(() => stop.abort(new Error("stopped")));
  await assert.rejects(open(reply, { token, timeoutMs: 600_000 })[0].watch("k", stop).next(), /stopped/);
  assert.deepEqual(getEventListeners(stop.signal, "abort"), []);
});
