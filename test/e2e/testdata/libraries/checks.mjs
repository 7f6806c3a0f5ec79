// Usage: node checks.mjs CHECK, with REDIS_ADDRESS=host:port. Each check imports only its own library, and
// uses several connections, so that a proxy sends them to different nodes.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';

const url = `redis://${process.env.REDIS_ADDRESS}`;
const load = async (name) => (await import(name)).default;
const ioredis = async (options) => new (await load('ioredis'))(url, options);
const together = (n, task) => Promise.all(Array.from({ length: n }, (_, i) => task(i)));

// checkLimit sends 150 requests to three instances of a limiter whose limit is 100.
async function checkLimit(newLimiter) {
  const limiters = await together(3, newLimiter);
  let admitted = 0;
  await together(15, async (i) => {
    for (let n = 0; n < 10; n++) if (await limiters[i % 3]()) admitted++;
  });
  assert.equal(admitted, 100);
}

function isAdmitted(status) {
  assert.ok(status === 200 || status === 429, `status ${status}`);
  return status === 200;
}

async function newFlexible(duration, options) {
  const { RateLimiterRedis } = await load('rate-limiter-flexible');
  return new RateLimiterRedis({ storeClient: await ioredis(options), points: 100, duration });
}

const newKeyv = async () => (await import('@keyv/redis')).createKeyv(url);
const entries = (value, ttl) => ['a', 'b', 'c'].map((key) => ({ key, value, ttl }));

const checks = {
  async redlock() {
    const Redlock = await load('redlock');
    const [a, b] = await together(2, async () => new Redlock([await ioredis()]));
    const lock = await (await a.lock('lock', 1000)).extend(60000);
    await assert.rejects(b.lock('lock', 1000)); // Its retries outlast the first lease.
    await lock.unlock();
    const expired = await b.lock('lock', 500);
    await a.lock('lock', 60000);
    await assert.rejects(expired.unlock());
  },

  async 'redis-semaphore'() {
    const { Mutex } = await import('redis-semaphore');
    const [a, b] = await together(2, async () => new Mutex(await ioredis(), 'lock'));
    await a.acquire();
    await sleep(1000);
    assert.equal(await b.tryAcquire(), false); // It tries for 10 s, so the lease must have been renewed.
    await a.release();
    assert.equal(await (await ioredis()).exists('mutex:lock'), 0);
    assert.equal(await b.tryAcquire(), true);
  },

  'rate-limit-redis': () => checkLimit(async () => {
    const [express, rateLimit, RedisStore] = await Promise.all(['express', 'express-rate-limit', 'rate-limit-redis'].map(load));
    const redis = await ioredis();
    const store = new RedisStore({ sendCommand: (...args) => redis.call(...args) });
    const server = express().use(rateLimit({ limit: 100, store })).get('/', (_, res) => res.end()).listen(0, '127.0.0.1');
    await once(server, 'listening');
    return async () => isAdmitted((await fetch(`http://127.0.0.1:${server.address().port}/`)).status);
  }),

  '@fastify/rate-limit': () => checkLimit(async () => {
    const app = (await load('fastify'))();
    await app.register(await load('@fastify/rate-limit'), { max: 100, redis: await ioredis() });
    app.get('/', async () => 'ok');
    return async () => isAdmitted((await app.inject('/')).statusCode);
  }),

  async 'rate-limiter-flexible'() {
    await checkLimit(async () => {
      const limiter = await newFlexible(60);
      return () => limiter.consume('user').catch((result) => assert.ok(!(result instanceof Error), result));
    });
    const limiter = await newFlexible(60);
    const { consumedPoints, msBeforeNext } = await limiter.get('user');
    assert.ok(consumedPoints === 150 && msBeforeNext > 0 && msBeforeNext <= 60000);
    await limiter.set('user', 5, 60);
    assert.equal((await limiter.consume('user')).remainingPoints, 94);
  },

  async '@keyv/redis'() {
    const [a, b] = await together(2, newKeyv);
    await a.set('a', 'old');
    await a.setMany(entries('new', 60000));
    assert.deepEqual(await b.getMany(['a', 'c']), ['new', 'new']);
    await a.deleteMany(['a', 'b']);
    assert.deepEqual(await b.hasMany(['a', 'b', 'c']), [false, false, true]);
  },

  async 'cache-manager'() {
    const { createCache } = await import('cache-manager');
    const [a, b] = await together(2, async () => createCache({ stores: [await newKeyv()] }));
    await a.set('a', 'old');
    await a.mset(entries('new', 60000));
    assert.deepEqual(await b.mget(['a', 'c']), ['new', 'new']);
    await a.mdel(['a', 'b']);
    assert.deepEqual([await b.wrap('a', () => 'computed'), await b.wrap('c', () => 'computed')], ['computed', 'new']);
  },

  // For each admitted request, contend prints the earliest and latest possible end of its 6 s window.
  contend: () => together(6, async () => {
    const limiter = await newFlexible(6, { commandTimeout: 2000 });
    for (;;) {
      const sent = Date.now();
      await limiter.consume('user').then((r) => console.log('interval', sent + r.msBeforeNext, Date.now() + r.msBeforeNext), () => {});
      await sleep(150);
    }
  }),
};

await checks[process.argv[2]]();
process.exit(0);
