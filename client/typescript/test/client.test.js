// Tests of what is specific to JavaScript. The conformance suite covers the protocol.

import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";
import { runInNewContext } from "node:vm";
import {
  AccessError,
  anyOf,
  Client,
  increment,
  LeaseLostError,
  setField,
  StarlingError,
  UnavailableError,
} from "starling-client";

// The package does not export its clocks.
const { clocks } = await import(new URL("clock.js", import.meta.resolve("starling-client")));

const version = { "x-starling-context": "c", etag: '"1"', "starling-fence": "1" };
const sibling = { value: "not JSON", encoding: "utf-8" };
const conflict = { status: 300, context: "c", siblings: [sibling, sibling] };
const reply = (status) => new Response(null, { status, headers: version });

/** Returns a bucket whose requests go to `respond`, and the list of those requests. */
function open(respond, { resolve, ...options } = {}) {
  const requests = [];
  const fetch = async (url, request) => {
    if (url.endsWith("/healthz")) return reply(200);
    requests.push(request);
    return respond(request);
  };
  const client = new Client("node", { timeoutMs: 1000, discovery: false, ...options, fetch });
  return [client.bucket("b", { resolve }), requests];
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

test("the message of a rejected retry says that an earlier attempt may have been applied", async () => {
  const problem = { type: "/problems/quota-exceeded", status: 422, detail: "Nothing was written." };
  const headers = { "content-type": "application/problem+json" };
  const responses = [reply(502), new Response(JSON.stringify(problem), { status: 422, headers })];
  const [bucket] = open(() => responses.shift(), { timeoutMs: 10_000 });

  await assert.rejects(bucket.put("k", "v"), {
    name: "QuotaExceededError",
    message: "Nothing was written. (HTTP 422) (but an earlier attempt may have been applied)",
    maybeApplied: true,
  });
});

test("a query sends its values exactly", async () => {
  const [bucket, requests] = open(() => Response.json({ keys: [], complete: true }));
  const where = [
    ["a/b", "=", true],
    [["a", "b"], "!=", null],
    ["/a/b", "<", new Date(0)],
  ];
  await bucket.queryPage("i", { equal: [anyOf(new Set([2n ** 64n]))], gt: 0, lt: undefined, where, limit: 1 });
  assert.equal(
    String(Buffer.from(requests[0].body)),
    '{"equal":[[18446744073709551616]],"gt":0,' +
      '"where":[["/a~1b","=",true],["/a/b","!=",null],["/a/b","<","1970-01-01T00:00:00.000Z"]],"limit":1}',
  );
});

test("a filter may be longer than a key", async () => {
  const [bucket] = open(() => Response.json({ keys: [], complete: true }));
  await bucket.page({ where: [["a", "=", "x".repeat(2000)]], limit: 1 });
});

test("a Value with chosen fields cannot be stored, even if a resolver has picked it", async () => {
  const page = { keys: [{ key: "k", siblings: [sibling, sibling] }], complete: true };
  const [bucket] = open(() => Response.json(page), { resolve: (siblings) => siblings[0] });
  const { value } = await bucket.query("i", { fields: ["a"] }).next();
  await assert.rejects(bucket.put("k", value), /chosen fields/);
});

test("waiting for an index reports its progress", async () => {
  const nodes = [{ node: "n2", state: "paused", reason: "the disk is full" }];
  const [bucket] = open(() => Response.json({ indexes: [{ name: "i", ready: false, progress: 0.25, nodes }] }));
  await assert.rejects(bucket.waitForIndex("i", { timeoutMs: 0 }), /25% built; n2 is paused, because the disk is full/);
});

test("what the batch route cannot express is rejected, and not ignored", async () => {
  const [bucket, requests] = open(() => reply(204));
  await assert.rejects(bucket.watch(".").next(), RangeError);
  await assert.rejects(bucket.get("😀".slice(0, 1)), RangeError);
  assert.equal(requests.length, 0);
});

test("a mistake in a call is an error, and nothing is sent", async () => {
  const [bucket, requests] = open(() => reply(204));
  for (const [call, message] of [
    [() => bucket.patch("k", { title: "New", likes: increment("likes") }), /a list of edits/],
    [() => bucket.patch("k", { title: "New", ...increment("likes") }), /a list of edits/],
    [() => bucket.patch("k", setField("likes", increment("likes"))), /a list of edits/],
    [() => bucket.put("k", [increment("likes")]), /a list of edits/],
    [() => bucket.patch("k", [{ op: "remove", path: "/likes" }]), /other than an edit/],
    [() => bucket.patch("k", '[{"op":"remove","path":"/likes"}]'), /of type string/],
    [() => bucket.patch("k", increment("/likes")), /as in \["likes"\]/],
    [() => bucket.patch("k", increment("left", -1, { minimum: 0 })), /no option "minimum"/],
    [() => bucket.put("k", "v", { ifmatch: "1" }), /no option "ifmatch".* ifMatch/],
    [() => bucket.put("k", "v", { ifMatch: undefined }), /ifMatch is undefined/],
    [() => bucket.put("k", "v", { context: undefined }), /NO_CONTEXT/],
    [() => bucket.put("k", "v", { ifAbsent: "false" }), /has type string/],
    [() => bucket.delete("k", '"1"'), /must be an object/],
    [() => bucket.delete("k", { context: "" }), /context is empty/],
    [() => bucket.patch("k", increment("a"), increment("b")), /a list of edits/],
    [() => bucket.patch("k", { reason: new Error("lost") }), /cannot store Error/],
    [() => bucket.put("k", "v", { meta: new Map() }), /has type Map/],
    [() => bucket.add("k", -1, { min: undefined }), /min is undefined/],
    [() => bucket.patch("k", {}, { ifAbsent: true }), /no option "ifAbsent"/],
    [() => bucket.patch("k", {}, { ifMatch: undefined }), /ifMatch is undefined/],
    [() => bucket.put("k", "v", { initialTtlMs: 1 }), /no option "initialTtlMs"/],
    [() => bucket.batch([{ op: "put", key: "k", value: "v", ttl: 1 }]), /no option "ttl"/],
    [() => bucket.batch([{ key: "k" }]), /must be get, put/],
    [() => bucket.deletePrefix("k", { before: undefined }), /before is undefined/],
    [() => bucket.page({ limit: "20" }), /limit has type string/],
    [() => bucket.count("i", { equal: [undefined] }), /equal\[0\] has type undefined/],
    [() => bucket.count("i", { equal: "ada" }), /equal has type string/],
    [() => bucket.count("i", { equal: [anyOf("ada")] }), /must be a list/],
    [() => bucket.count("i", { equal: [Buffer.from("ada")] }), /has type Uint8Array/],
    [() => bucket.count("i", { equal: [2 ** 63] }), /pass a bigint/],
    [() => bucket.count("i", { lt: NaN }), /finite/],
    [() => bucket.count("i", { lt: new Date(8e15) }), /years 0 to 9999/],
    [() => bucket.put("k", { at: new Date(NaN) }), /must be valid/],
    [() => bucket.count("i", { fields: [] }), /no option "fields"/],
    [() => bucket.patch("k", increment("n", "0.1")), /delta has type string/],
    [() => bucket.add("k", 0.5), /must be a whole number/],
    [() => bucket.keys({ where: ["tag", "=", "new"] }).next(), /list of conditions/],
    [() => bucket.get(undefined), /has type undefined; must be a string/],
    [() => new Client("node", { timeout: 1 }), /no option "timeout"/],
  ]) {
    await assert.rejects(async () => call(), message);
  }
  assert.equal(requests.length, 0);
});

test("undefined is accepted where omitting the option is safe", async () => {
  const [bucket, requests] = open(() => new Response(null, { status: 204, headers: version }));
  await bucket.put("k", "v", { context: undefined, ifAbsent: true });
  const headers = new Headers(requests[0].headers);
  assert.deepEqual([headers.get("if-none-match"), headers.get("x-starling-context")], ["*", null]);
});

test("a value shows its content", async () => {
  const [bucket] = open(() => new Response("milk", { headers: version }));
  const value = await bucket.get("k");
  assert.match(JSON.stringify(value), /^{"key":"k","text":"milk",.*"fence":"1"}$/);
  assert.match(JSON.stringify(await bucket.put("k", "v")), /"fence":"1"/);
  assert.match(inspect(value), /text: 'milk'/);
  await assert.rejects(bucket.put("k", { old: value }), /json\(\) or text\(\)/);
});

// Under jsdom, a Buffer belongs to another realm than the global Uint8Array: vitest-dev/vitest#5183.
test("the bytes of another realm are stored as they are", async () => {
  const [bucket, requests] = open(() => reply(204));
  await bucket.put("k", runInNewContext("new Uint8Array([97])"));
  assert.equal(`${Buffer.from(requests[0].body)}`, "a");
});

// Fake timers replace setImmediate too: vitest-dev/vitest#8302.
test("calls complete and retry under fake timers", async (t) => {
  const statuses = [204, 502, 204, 204];
  const headers = { ...version, "x-starling-cluster": "east", "starling-time": String(Date.now()) };
  const [bucket] = open(() => new Response(null, { status: statuses.shift(), headers }));

  t.mock.timers.enable();
  for (const key of "abc") await bucket.put(key, "v");
  assert.equal(statuses.length, 0);
});

test("a pause of the application is not blamed on a node", async (t) => {
  let late = 0;
  t.mock.method(clocks, "monotonic", () => performance.now() + late);

  // The process seems to have been paused for 5 s when the attempt's timer fires, and the response follows that.
  const respond = async () => {
    await sleep(1);
    late += 5000;
    await sleep(520);
    return reply(404);
  };
  const [bucket, requests] = open(respond, { attemptTimeoutMs: 1, timeoutMs: 60_000, hedging: false });
  assert.equal(await bucket.get("k"), undefined);
  assert.equal(requests.length, 1);
});

test("a linearizable write is not abandoned while the application keeps pausing", async (t) => {
  let late = 0;
  t.mock.method(clocks, "monotonic", () => performance.now() + late);

  let writes = 0;
  const fetch = async (url) => {
    if (url.endsWith("/readyz")) return new Promise(() => {});
    if (url.includes("/keys/") && ++writes === 2) {
      for (let i = 0; i < 100; i++, late += 40) await sleep(2);
    }
    return new Response(null, { status: 204, headers: { ...version, "starling-hedge": "sequential" } });
  };

  const client = new Client("a,b", { discovery: false, fetch });
  t.after(() => client.close());
  for (const value of ["learn", "slow"]) await client.bucket("b").put("k", value);
  assert.equal(writes, 2);
});

test("a call waits for a connection only until its deadline", async () => {
  const [bucket, requests] = open(() => new Promise(() => {}), { maxConnections: 2, timeoutMs: 100, hedging: false });

  // A declaration has a longer timeout than other calls, so these two keep their connections.
  const controller = new AbortController();
  const held = Promise.allSettled([1, 2].map(() => bucket.declare({}, { signal: controller.signal })));
  await assert.rejects(bucket.put("k", "v"), { message: /maxConnections, which is 2/, maybeApplied: false });

  controller.abort();
  await held;
  assert.equal(requests.length, 2);
});

test("a minimal batch returns no maps", async () => {
  const [bucket, requests] = open(() => Response.json({ results: [{ status: 204 }, { status: 204, context: "c" }] }));
  const ops = [
    { op: "patch", key: "a", edits: { n: 1 } },
    { op: "put", key: "b", value: "1" },
  ];

  const [patched, written] = await bucket.batch(ops, { minimal: true });
  assert.equal(patched, undefined);
  assert.equal(written.context, "c");

  await bucket.patchMinimal("..", { n: 1 }); // This key needs the batch route.
  await bucket.batch(ops);
  assert.deepEqual(
    requests.map(({ headers }) => headers.get("prefer")),
    ["return=minimal", "return=minimal", null],
  );
});

test("an operation that a batch cannot parse goes alone", async () => {
  const node = { "x-starling-cluster": "east" };
  const lines = [0, 1].map((index) => JSON.stringify({ index, status: 400, problem: { type: "/problems/bad-body" } }));
  const [bucket, requests] = open(({ method }) =>
    method === "POST"
      ? new Response(lines.join("\n") + "\n", { headers: { ...node, "content-type": "application/x-ndjson" } })
      : new Response(null, { status: 404, headers: { ...node, ...version } }),
  );

  await bucket.get("k");
  await Promise.all([bucket.get("a"), bucket.get("b")]);
  assert.equal(requests.map(({ method }) => method).join(), "GET,POST,GET,GET");
});

test("an argument of the wrong type is named", async () => {
  const [bucket] = open(() => reply(204));
  const options = { signal: new AbortController() };
  assert.throws(() => new Client("node", { hedging: "false" }), /hedging has type string/);
  await assert.rejects(bucket.get("k", options), /must be an AbortSignal/);
  await assert.rejects(bucket.watch("k", options).next(), /must be an AbortSignal/);
  await assert.rejects(bucket.lock("k", assert.fail, options), /must be an AbortSignal/);
  await assert.rejects(bucket.lock("k", {}, assert.fail), /second argument/);
});

test("a fast hedge is refunded", async () => {
  const respond = () => (requests.length % 2 ? new Promise(() => {}) : reply(200));
  const [bucket, requests] = open(respond, { timeoutMs: 3000 });
  for (let i = 0; i < 40; i++) await bucket.get("k");
});

test("a 401 is retried once with a new token", async () => {
  const [bucket, requests] = open(() => reply(401), { token: async () => crypto.randomUUID() });
  await assert.rejects(bucket.get("k"), AccessError);
  assert.equal(new Set(requests.map(({ headers }) => headers.get("authorization"))).size, 2);
});

test("a failing token function does not hide an earlier attempt", async () => {
  const tokens = ["t"];
  const [bucket] = open(() => reply(502), { token: () => tokens.pop().trim(), timeoutMs: 10_000 });
  await assert.rejects(bucket.add("k"), { name: "AccessError", maybeApplied: true });
});

test("an increment is not retried after the device slept", async (t) => {
  const [bucket, requests] = open(() => reply(502), { timeoutMs: 10_000 });
  t.mock.method(clocks, "wall", () => 3_600_000 * requests.length);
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
    t.mock.method(clocks, "monotonic", () => later);
  };
  await assert.rejects(bucket.lock("k", block), LeaseLostError);
});

test("a lock is lost after the machine slept", async (t) => {
  const [bucket] = open(({ method }) => reply(method === "GET" ? 404 : 204));
  const later = Date.now() + 3_600_000;
  const suspend = () => t.mock.method(clocks, "wall", () => later);
  await assert.rejects(bucket.lock("k", suspend), LeaseLostError);
});

test("a lock's signal aborts after the machine slept, long before the next renewal", { timeout: 30_000 }, async (t) => {
  const [bucket] = open(({ method }) => reply(method === "GET" ? 404 : 204));
  const later = Date.now() + 3_600_000;
  const suspend = ({ signal }) => {
    t.mock.method(clocks, "wall", () => later);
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

test("an update keeps the digits of numbers that JavaScript rounds", async () => {
  const [a, b] = ["1234567890123456789", "1234567890123456790"];
  const update = async (stored, change) => {
    const [bucket, requests] = open(() => new Response(stored, { headers: version }));
    await bucket.update("k", (old) => change(old.json()));
    return Buffer.from(requests[1].body).toString();
  };

  const fields = `"a":${a},"b":{"c":${b}},"s":"\\":${a}","f":0.10000000000000001`;
  assert.equal(await update(`{${fields}}`, (old) => ({ ...old, g: 0.1 })), `{${fields},"g":0.1}`);
  assert.equal(await update(`{"a":${a}}`, (old) => ({ a: 1, moved: old.a })), `{"a":1,"moved":${a}}`);
  assert.equal(await update(`[1,{"id":${a}}]`, (old) => old.slice(1)), `[{"id":${a}}]`);
  assert.equal(await update(`[${a},${b}]`, (old) => [...old, 1]), `[${a},${b},1]`);
  const exact = (old) => ({ ...old, a: BigInt(String(old.a)), c: JSON.rawJSON("0.10") });
  assert.equal(await update(`{"a":${a},"b":${a}}`, exact), `{"a":${Number(a)},"b":${a},"c":0.10}`);
  await assert.rejects(
    update(`[${a},${b}]`, (old) => old.slice(1)),
    RangeError,
  );
});

test("a refusal proves nothing if the runtime's fetch may have resent the write", async (t) => {
  if (!process.versions.bun) {
    process.versions.bun = "1.3.0";
    t.after(() => delete process.versions.bun);
  }
  for (const respond of [() => reply(429), () => Promise.reject({ syscall: "connect" })]) {
    await assert.rejects(open(respond, { timeoutMs: 200 })[0].put("k", "v"), { maybeApplied: true });
  }
});

// The remaining tests use real connections.

async function until(condition) {
  for (const end = Date.now() + 20_000; !condition(); await sleep(5)) assert.ok(Date.now() < end, `${condition}`);
}

/** Starts a server whose requests go to `respond`, with their index. The client's endpoints differ in their paths. */
async function serve(t, respond, { paths = [""], health = (response) => response.end(), ...options } = {}) {
  const [requests, sockets] = [[], new Set()];
  const server = createServer((request, response) => {
    request.resume();
    for (const [name, value] of Object.entries({ ...version, "x-starling-cluster": "east" }))
      response.setHeader(name, value);
    if (request.url.endsWith("/healthz")) health(response);
    else respond(response, requests.push(request) - 1, request);
  });
  server.on("connection", (socket) => sockets.add(socket.on("close", () => sockets.delete(socket))));
  await once(server.listen(0, "127.0.0.1"), "listening");

  const db = new Client(
    paths.map((path) => `127.0.0.1:${server.address().port}${path}`),
    { discovery: false, ...options },
  );
  t.after(async () => {
    await db.close();
    server.close().closeAllConnections();
  });
  return { db, bucket: db.bucket("b"), requests, sockets };
}

function fail(response, status, name, headers) {
  response.writeHead(status, { "content-type": "application/problem+json", ...headers });
  response.end(JSON.stringify({ type: `/problems/${name}`, status }));
}

function windowOf({ headers }) {
  const [sent, length] = headers["starling-attempt"].match(/\d+/g).map(Number);
  return { sent, length, end: sent + length };
}

test("a write that beats its hedge cancels the hedge, and outlasts its window", async (t) => {
  let first;
  const { bucket, requests } = await serve(t, (response, i) => (i ? first.end() : (first = response)));
  await bucket.put("k", "v");

  const hedge = requests.at(-1);
  assert.ok(Date.now() >= windowOf(hedge).end);
  assert.match(hedge.headers["starling-attempt"], /, hedge$/);
  assert.ok(hedge.headers["idempotency-age"] > 0);
  assert.equal(hedge.headers["x-starling-cluster"], "east");
  await until(() => hedge.socket.destroyed);
});

test("a refused attempt is resent with the node's time and a longer window", async (t) => {
  const respond = (response, i) =>
    i ? response.end() : fail(response, 409, "attempt-refused", { "starling-time": 5000 });
  const { bucket, requests } = await serve(t, respond, { hedging: false, onRetry: assert.fail });
  await bucket.put("k", "v");

  const [first, second] = requests.map(windowOf);
  assert.ok(second.sent >= 5000 && second.sent < 15_000 && second.length >= 2 * first.length);
});

test("the wait for a window allows for a clock that is ahead", async (t) => {
  const nodeTime = () => Date.now() - 1500;
  const respond = (response, i, { socket }) =>
    i ? response.writeHead(204, { "starling-time": nodeTime() }).end() : socket.destroy();
  const { bucket, requests } = await serve(t, respond, { hedging: false });
  await bucket.put("k", "v");
  assert.ok(nodeTime() >= windowOf(requests[0]).end);
});

test("a refusal does not hide why later attempts failed", async (t) => {
  const respond = (response, i, { socket }) => (i ? socket.destroy() : fail(response, 409, "attempt-refused"));
  const { bucket } = await serve(t, respond, { hedging: false, timeoutMs: 2000 });
  await assert.rejects(bucket.put("k", "v"), { name: "UnavailableError", status: 0 });
});

test("a slow endpoint gets no calls until a probe succeeds", async (t) => {
  let frozen = true;
  const respond = (response, _, { url }) => (frozen && url.startsWith("/a/")) || response.end();
  const { bucket, requests } = await serve(t, respond, { paths: ["/a", "/b", "/c", "/d"] });
  const count = (prefix) => requests.filter(({ url }) => url.startsWith(prefix)).length;

  while (!count("/a/readyz")) await bucket.get(crypto.randomUUID());
  const before = count("/a/v1");
  for (let i = 0; i < 100; i++) await bucket.get(crypto.randomUUID());
  assert.ok(count("/a/v1") - before < 10); // On a busy machine, the other endpoints can be slow too.

  frozen = false;
  while (count("/a/v1") < before + 20) await bucket.get(crypto.randomUUID());
});

test("a call does not wait for an avoided endpoint", async (t) => {
  let pauses = 0;
  const respond = (response, _, { url, headers }) => {
    if (url.startsWith("/a/")) return;
    if (headers["starling-attempt"]?.endsWith("hedge")) return fail(response, 409, "hedge-refused");
    if (!headers["starling-attempt"] || pauses++) return response.end();
    setImmediate(async () => {
      await until(() => requests.some(({ method, url }) => method === "PUT" && url.startsWith("/a/")));
      fail(response, 409, "attempt-refused");
    });
  };
  const health = (response) => response.req.url.startsWith("/a/") || response.end();
  const { bucket, requests } = await serve(t, respond, { paths: ["/a", "/b"], health, attemptTimeoutMs: 10_000 });

  while (!requests.some(({ url }) => url === "/a/readyz")) await bucket.get(crypto.randomUUID());
  await bucket.put("k", "v");
});

test("only the first write requests the node's time", async (t) => {
  for (const headers of [{ "starling-time": 5000 }, {}]) {
    const health = t.mock.fn((response) => setTimeout(() => response.writeHead(200, headers).end(), 200));
    const { bucket, requests } = await serve(t, (response) => response.end(), { health, hedging: false });
    await bucket.get("k");
    for (const value of "ab") await bucket.put("k", value);

    assert.equal(health.mock.callCount(), 1);
    assert.equal(windowOf(requests[1]).sent < 15_000, "starling-time" in headers);
    assert.ok(windowOf(requests[1]).length > 300);
  }
});

test("the budget limits hedges", async (t) => {
  const { db, bucket } = await serve(t, (response, i) => i || response.end(), { timeoutMs: 3000 });
  await bucket.get("k");
  await Promise.allSettled(Array.from({ length: 50 }, () => bucket.get("k")));
  assert.deepEqual(db.stats(), { calls: 51, hedges: 32 });
});

test("the runtime does not resend a write whose connection breaks", async (t) => {
  const respond = (response, i, { socket }) => (i === 1 ? socket.destroy() : response.writeHead(i ? 403 : 204).end());
  const { bucket } = await serve(t, respond, { hedging: false });
  await bucket.put("k", "v");
  await assert.rejects(bucket.put("k", "v"), { status: 403, maybeApplied: true });
});

test("returning an iterator ends its pending request", async (t) => {
  const { bucket, requests, sockets } = await serve(t, () => {});
  for (const iterator of [bucket.watch("k"), bucket.changes(), bucket.keys(), bucket.values()]) {
    const next = iterator.next();
    await until(() => requests.pop());
    await iterator.return();
    assert.ok((await next).done);
    await until(() => !sockets.size);
  }
});

test("closing the client ends its calls, releases its locks and closes its sockets", async (t) => {
  const respond = (response, _, { url, method }) =>
    url.includes("/lock") && response.writeHead(method === "GET" ? 404 : 204).end();
  const { db, bucket, requests, sockets } = await serve(t, respond, { hedging: false });
  let lease;
  const ended = Promise.all([
    assert.rejects(bucket.watch("k").next(), { name: "ClosedError" }),
    assert.rejects(bucket.put("k", "v"), { name: "ClosedError", maybeApplied: true }),
    assert.rejects(
      bucket.lock("lock", (held) => once((lease = held).signal, "abort")),
      { name: "LeaseLostError", message: /the client was closed/ },
    ),
  ]);
  await until(() => lease && requests.length >= 4);

  await db.close();
  assert.equal(requests.at(-1).method, "DELETE");
  await ended;
  await until(() => !sockets.size);
  await assert.rejects(bucket.put("k", "v"), { name: "ClosedError", maybeApplied: false });
});

test("closing the client keeps a lock until its work ends", async (t) => {
  const respond = (response, _, { method }) => response.writeHead(method === "GET" ? 404 : 204).end();
  const { db, bucket, requests, sockets } = await serve(t, respond, { hedging: false });
  const count = (method) => requests.filter((request) => request.method === method).length;
  let deletesDuringWork;
  const work = async (lease) => {
    await db.close();
    const before = count("PUT");
    await until(() => count("PUT") >= before + 2);
    if (lease.signal.aborted) deletesDuringWork = count("DELETE");
  };

  await assert.rejects(bucket.lock("k", work, { ttlMs: 4000 }), { name: "LeaseLostError" });
  assert.deepEqual([deletesDuringWork, count("DELETE")], [0, 1]);
  await until(() => !sockets.size);
});

test("a cancelled acquisition frees the lock", async (t) => {
  const stop = new AbortController();
  let stored;
  const { bucket, requests } = await serve(t, async (response, _, request) => {
    if (request.method !== "PUT") return response.writeHead(stored ? 200 : 404).end(stored);
    [stored] = await once(request, "data");
    stop.abort(new Error("stopped"));
  });
  await assert.rejects(bucket.lock("k", assert.fail, stop), /stopped/);
  await until(() => requests.at(-1).method === "DELETE");
});

test("a page may outlast the timeout while data arrives", async (t) => {
  const trickle = async (response) => {
    for (let i = 0; i < 25; i++) await sleep(100, response.write(" "));
    response.end('{"keys":[{"key":"a"}],"complete":true}');
  };
  const { bucket } = await serve(t, trickle, { timeoutMs: 2000, attemptTimeoutMs: 1500 });
  assert.equal((await bucket.keys().next()).value, "a");
});

test("a watch adapts to a proxy's timeout, and starts over at another cluster", async (t) => {
  const west = { "x-starling-cluster": "west" };
  const steps = [
    (response) => response.end("blue"),
    (response) => setTimeout(() => response.writeHead(504).end(), 1000),
    (response) => fail(response, 421, "wrong-cluster", west),
    (response) => response.writeHead(200, west).end("green"),
  ];
  const { bucket, requests } = await serve(t, (response, i) => steps[i](response));
  const watch = bucket.watch("k");
  for (const want of ["blue", "green"]) assert.equal((await watch.next()).value.text(), want);

  assert.ok(requests[2].url.match(/wait=(\d+)/)[1] < 15_000);
  assert.equal(requests[3].headers["if-none-match"], '"0"');
});
