// Passes the calls of conformance.yaml to the TypeScript client.

import { isUtf8 } from "node:buffer";
import { once } from "node:events";
import { createInterface } from "node:readline";
import * as starling from "starling-client";

const errors = {
  AccessError: "access",
  ConditionFailedError: "condition-failed",
  CursorExpiredError: "cursor-expired",
  LeaseLostError: "lease-lost",
  LockedError: "locked",
  QuotaExceededError: "quota-exceeded",
  RangeError: "invalid",
  SiblingsError: "siblings",
  StarlingError: "other",
  TypeError: "invalid",
  UnavailableError: "unavailable",
};
const edits = {
  set: starling.setField,
  remove: starling.removeField,
  "add-to-set": starling.addToSet,
  "remove-from-set": starling.removeFromSet,
  increment: starling.increment,
  "increment-between": (path, delta, min, max) => starling.increment(path, delta, { min, max }),
  take: (path, delta) => starling.increment(path, -delta, { min: 0 }),
  test: starling.requireField,
  "test-that": starling.requireThat,
  "test-absent": starling.requireAbsent,
};
const clients = {};
const handles = {};
const controllers = {};

const base64 = (data) => Buffer.from(data).toString("base64");
const sorted = (siblings) => siblings.map((sibling) => sibling.bytes()).sort(Buffer.compare);
const join = (siblings) => sorted(siblings).reduce((a, b) => Buffer.concat([a, Buffer.from("+"), b]));
const toKey = (bytes) =>
  isUtf8(bytes) ? bytes.toString() : String.fromCharCode(...[...bytes].map((b) => (b < 128 ? b : 0xdc00 + b)));
const fromKey = (key) => Buffer.from(key, key.isWellFormed() ? "utf8" : "latin1");

function toTyped(value) {
  if (value?.exact) return value.exact.includes(".") ? JSON.rawJSON(value.exact) : BigInt(value.exact);
  return value?.time ? new Date(value.time) : value;
}

const toOperand = (value) => (Array.isArray(value) ? starling.anyOf(value) : toTyped(value));

function describePage({ values, next = "", partial }) {
  return {
    values: values.map((value) => base64(value.bytes())),
    next: base64(fromKey(next)),
    partial,
    marks: values.map((value) => value.partial),
    context: values.at(-1)?.context,
  };
}

function toArguments(step) {
  const args = {};
  for (const [name, value] of Object.entries(step)) {
    if (["key", "prefix", "after", "before"].includes(name)) args[name] = toKey(Buffer.from(value, "base64"));
    else if (name === "value") args.value = Buffer.from(value, "base64");
    else if (name === "edits") args.edits = value.map(([op, ...rest]) => edits[op](...rest.map(toTyped)));
    else if (name === "equal") args.equal = value.map(toOperand);
    else if (["gt", "gte", "lt", "lte"].includes(name)) args[name] = toOperand(value);
    else if (name === "where") args.where = value.map(([field, op, operand]) => [field, op, toOperand(operand)]);
    else if (name === "merge") args.edits = value;
    else args[name.replace(/_(.)/g, (_, letter) => letter.toUpperCase())] = value;
  }
  return args;
}

function describe(result) {
  if (result === undefined) return { absent: true };
  if (typeof result === "number") return { count: result };
  if (Array.isArray(result) || result.results) return { results: (result.results ?? result).map(describe) };
  if (result instanceof Error) {
    const siblings = sorted(result.siblings ?? []).map(base64);
    return {
      error: errors[result.name] ?? "crash",
      status: result.status,
      problem: result.problem?.type ?? "",
      maybe_applied: result.maybeApplied,
      applied: result.applied,
      condition: result.problem?.condition?.kind ?? "",
      siblings,
      message: result.stack,
    };
  }
  if (result.type) return { ...result, key: base64(result.key ?? ""), ...describe(result.value) };
  const fields = { context: result.context, etag: result.etag, fence: String(result.fence) };
  if (!(result instanceof starling.Value)) return fields;
  return {
    ...fields,
    value: base64(result.bytes()),
    content_type: result.contentType,
    meta: result.meta,
    partial: result.partial,
    expires: +(result.expires ?? 0),
  };
}

async function perform({ client, bucket: name, conflicts, resolve, strict, op, handle, ...step }) {
  const { endpoints, ring = false, ca, ...settings } = toArguments(client);
  const db = (clients[JSON.stringify(client)] ??= new starling.Client(endpoints, { ...settings, discovery: ring }));
  const partial = new Set();
  const onPartial = (key) => partial.add(key);
  const describeRead = (result, key) => ({ partial: partial.has(key), ...describe(result) });
  const bucket = db.bucket(name, { conflicts, resolve: resolve && join, sloppy: strict && false, onPartial });
  const { key, value, delta, edits, index, indexes, ...options } = toArguments(step);
  options.signal = (controllers[handle] ??= new AbortController()).signal;
  switch (op) {
    case "cancel":
      controllers[handle].abort();
      delete controllers[handle];
      return {};
    case "close":
      delete clients[JSON.stringify(client)];
      await db.close();
      return {};
    case "get":
    case "delete":
      return describeRead(await bucket[op](key, options), key);
    case "put":
    case "add":
    case "patch":
      return describe(await bucket[op](key, value ?? delta ?? edits, options));
    case "patch_minimal":
      return describe(await bucket.patchMinimal(key, edits, options));
    case "update": {
      const change = (old) => edits ?? (old ? Buffer.concat([old.bytes(), value]) : value);
      return describe(await bucket.update(key, change, options));
    }
    case "batch": {
      const ops = step.ops.map(toArguments);
      return { results: (await bucket.batch(ops)).map((result, i) => describeRead(result, ops[i].key)) };
    }
    case "transact": {
      const { ops, ...rest } = options;
      return bucket.transact(ops.map(toArguments), rest).then(
        (results) => ({ ...describe(results), repeated: results.repeated }),
        (error) => ({ ...describe(error), failures: error.failures?.map((failure) => failure.index) }),
      );
    }
    case "delete_prefix": {
      const { prefix, ...bounds } = options;
      return describe(await bucket.deletePrefix(prefix, bounds));
    }
    case "keys":
    case "values":
    case "query":
    case "query_keys": {
      const kind = op.endsWith("keys") ? "keys" : "values";
      const listing = index ? bucket[kind === "keys" ? "queryKeys" : "query"](index, options) : bucket[op](options);
      const items = [];
      for await (const item of listing) items.push(base64(kind === "keys" ? fromKey(item) : item.bytes()));
      return { [kind]: items, partial: listing.partial };
    }
    case "scan_keys":
    case "scan_values": {
      const items = [];
      let isPartial = false;
      for (let segment = 0; segment < (options.segments ?? 1); segment++) {
        const scan = bucket[op === "scan_keys" ? "scanKeys" : "scanValues"]({ ...options, segment });
        for await (const item of scan) items.push(op === "scan_keys" ? fromKey(item) : item.bytes());
        isPartial ||= scan.partial;
      }
      return { [op.replace("scan_", "")]: items.sort(Buffer.compare).map(base64), partial: isPartial };
    }
    case "scan_pages":
      for await (const { keys, cursor = "" } of bucket.scanPages(options)) {
        return { keys: keys.map(fromKey).map(base64), cursor };
      }
      throw new Error("the scan has no page");
    case "page":
      return describePage(await bucket.page(options));
    case "query_page":
      return describePage(await bucket.queryPage(index, options));
    case "query_pages":
      return describePage((await bucket.queryPages(index, options).next()).value);
    case "count":
      return bucket.count(index, options);
    case "index_status":
      return { skipped_keys: (await bucket.indexes(options)).find(({ name }) => name === index).skipped_keys ?? 0 };
    case "declare":
      await bucket.declare({ indexes }, options);
      return {};
    case "wait_for_index":
      return bucket.waitForIndex(index, options);
    case "watch":
    case "changes":
      handles[handle] ??= op === "watch" ? bucket.watch(key, options) : bucket.changes(options);
      return describe((await handles[handle].next()).value);
    case "lock":
      return new Promise((acquired, failed) => {
        const hold = (lease) => {
          acquired({ fence: String(lease.fence) });
          return new Promise((release) => (handles[handle] = { lease, release, done }));
        };
        const done = bucket.lock(key, hold, options);
        done.catch(failed);
      });
    case "wait_lost":
      if (handles[handle].lease.held) await once(handles[handle].lease.signal, "abort");
      return {};
    case "unlock":
      handles[handle].release();
      return handles[handle].done;
  }
  throw new Error(`unknown op ${op}`);
}

const groups = {};
for await (const line of createInterface(process.stdin)) {
  const { together, ...call } = JSON.parse(line);
  const group = (groups[together ? JSON.stringify(call.client) : ""] ??= []);
  if (group.push(call) < together) continue;

  for (const { id, ...step } of group.splice(0)) {
    perform(step)
      .catch(describe)
      .then((result) => console.log(JSON.stringify({ id, ...result })));
  }
}
process.exit(); // The test has ended, and streams may still wait for events.
