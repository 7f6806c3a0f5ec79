// This program calls the node at $NODE_URL through the client that @hey-api/openapi-ts generated.
import assert from 'node:assert/strict';
import * as api from './api/index.js';
import { client } from './api/client.gen.js';

client.setConfig({ baseUrl: process.env.NODE_URL, throwOnError: true });
const key = 'a/b +%2F?ü';
const path = { bucket: 'ts', key };
const bytes = new Uint8Array([0, 255, 13]);
await api.putBucket({ path, body: { changes: '1h' } });
await api.putKey({ path, body: new Blob([bytes]), query: { ttl: '1h', sloppy: false } });
const value = await api.getKey({ path, parseAs: 'blob' });
assert.deepEqual(new Uint8Array(await (value.data as Blob).arrayBuffer()), bytes);

await api.putKey({ path, body: new Blob(['{}']), headers: { 'X-Starling-Context': 'none', 'Content-Type': 'application/json' } });
const conflict = await api.getKey({ path, throwOnError: false });
assert.equal(conflict.data, undefined);
assert.deepEqual((conflict.error as unknown as api.Siblings).siblings.map((s) => s.value).sort(), ['AP8N', '{}']);
assert.equal((await api.listKeys({ path, query: { prefix: 'a/b +', values: true } })).data?.keys[0].key, key);

const feed = await api.followChanges({ path, headers: { Accept: 'text/event-stream' }, signal: AbortSignal.timeout(20_000) });
let changed;
for await (const event of feed.stream) if ((changed = event.key)) break;
assert.equal(changed, key);

const batch = await api.batch({ path, body: { operations: [{ op: 'put', key: '..', value: 'v' }, { op: 'get', key: 'absent' }] } });
assert.deepEqual(batch.data?.results.map((r) => r.status), [204, 404]);
await api.deleteKey({ path });
assert.equal((await api.headKey({ path, throwOnError: false })).response?.status, 404);
assert.ok((await api.deleteKeys({ path, query: { prefix: '.', confirm: 'ts' } })).data?.complete);

const map = { bucket: 'ts-maps', key };
await api.putBucket({ path: map, body: { conflicts: 'map' } });
await api.patchKey({ path: map, body: { city: 'Berlin' } });
assert.deepEqual((await api.patchKey({ path: map, body: [{ op: 'increment', path: '/n', delta: 2 }] })).data, { city: 'Berlin', n: 2 });

const counter = { bucket: 'ts-counters', key };
await api.putBucket({ path: counter, body: { conflicts: 'counter' } });
assert.equal((await api.addKey({ path: counter, body: { delta: 3 } })).data?.value, 3);

await api.putTransferLimit({ body: { bytes_per_second: 1 << 20 } });
await api.planChange({ query: { join: ['n8', 'n9'] } });
await api.explainKey({ path: map });
await api.getHealth();
await api.dropBucket({ path, query: { confirm: 'ts' } });
process.exit(0); // The generated client leaves the feed's connection open.
