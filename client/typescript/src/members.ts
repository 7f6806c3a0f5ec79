// The background requests that keep a client's list of endpoints current. All times are in milliseconds.
//
// Calls trigger them, so an idle client has no timers, and no call waits for them.

import { Attempt, CLUSTER_HEADER, NO_QUORUM_HEADER, type Reply, type Request } from "./attempt.js";
import { now } from "./clock.js";
import type { Cluster } from "./cluster.js";
import { fromUtf8, toUtf8 } from "./encoding.js";
import type { Endpoint } from "./endpoint.js";
import { Ring, type RingDocument } from "./ring.js";
import type { Fields } from "./transport.js";

const FIRST_REFRESH = 1000; // A short-lived client would gain nothing from the members.
const REFRESH_INTERVAL = 5000;
const REFRESH_TRIES = 3;
const MAX_CONFIRM_DELAY = 60_000;
const MAX_CONFIRMING = 32; // One refresh tests at most this many addresses.

/** Starts the probes of avoided endpoints and the refresh of the members, if they are due. */
export function maintain(cluster: Cluster, delay: number, authorization: string | undefined): void {
  if (cluster.closed.aborted) return;

  for (const endpoint of cluster.endpoints) {
    if (endpoint.beginProbe()) startProbe(cluster, endpoint, delay);
  }

  cluster.refreshAt ??= now() + FIRST_REFRESH;
  if (cluster.discovery && now() >= cluster.refreshAt && (authorization || !cluster.token)) {
    cluster.refreshAt = Infinity;
    void refresh(cluster, authorization).finally(() => (cluster.refreshAt = now() + REFRESH_INTERVAL));
  }
}

/** Sends the probe that the caller has begun at the endpoint. It succeeds if it takes no longer than the delay. */
export function startProbe(cluster: Cluster, endpoint: Endpoint, delay: number): void {
  void probe(cluster, endpoint, delay).then((succeeded) => endpoint.endProbe(succeeded));
}

/**
 * Learns the hedge policy of a bucket from the refusal of an empty batch whose window has ended. Unlike a request for
 * the bucket's properties, that works for every user who may write.
 */
export async function queryPolicy(cluster: Cluster, endpoint: Endpoint, bucket: string, writeHeaders: Fields) {
  const headers: Fields = { "content-type": "application/json", "starling-attempt": "sent=1, window=1" };
  for (const name of ["authorization", CLUSTER_HEADER]) if (writeHeaders[name]) headers[name] = writeHeaders[name];

  const request = { method: "POST", bucket, body: toUtf8('{"operations":[]}') };
  await send(cluster, endpoint, `${bucket}/batch`, cluster.attemptTimeoutMs, headers, request);
}

/** Sends a GET by default. Returns undefined if there is no complete response within the limit. */
async function send(
  cluster: Cluster,
  endpoint: Endpoint,
  path: string,
  limit: number,
  headers: Fields = {},
  fields: Partial<Request> = {},
): Promise<Reply | undefined> {
  try {
    const request = { method: "GET", path, params: {}, isBackground: true, ...fields };
    const attempt = new Attempt(cluster, endpoint, request, { signals: [cluster.closed], headers });
    return { ...(await attempt.open(limit)), body: await attempt.readAll(limit, attempt.start + limit) };
  } catch {
    return undefined;
  }
}

async function probe(cluster: Cluster, endpoint: Endpoint, delay: number): Promise<boolean> {
  // A handshake can take longer than the delay. The probe completes it, so that the next probe can succeed.
  const start = now();
  const reply = await send(cluster, endpoint, "/readyz", Math.min(4 * delay, cluster.attemptTimeoutMs));
  return !!reply && reply.status < 500 && now() - start <= delay; // A proxy may hide this path behind a 403 or a 404.
}

/** Fetches the members, and tests the addresses at which none of them has responded yet. */
async function refresh(cluster: Cluster, authorization: string | undefined): Promise<void> {
  // A configured endpoint comes first, because it is there that an operator moves the client to another site.
  const sources = cluster.order().sort((a, b) => cluster.rank(a) - cluster.rank(b));
  const first = sources.find((endpoint) => !endpoint.isDiscovered && now() >= endpoint.suspendedUntil) ?? sources[0];
  for (const source of [...new Set([first, ...sources])].slice(0, REFRESH_TRIES)) {
    if (await fetchMembers(cluster, source, authorization)) break;
  }

  const due = cluster.members.filter((e) => e.isDiscovered && !e.isConfirmed && now() >= e.confirmAt);
  due.sort((a, b) => Number(b.zone === cluster.zone) - Number(a.zone === cluster.zone));
  await Promise.all(due.slice(0, MAX_CONFIRMING).map((endpoint) => confirm(cluster, endpoint)));
}

async function fetchMembers(cluster: Cluster, source: Endpoint, authorization: string | undefined): Promise<boolean> {
  const headers: Fields = {};
  if (authorization) headers.authorization = authorization;
  if (cluster.ringEtag) headers["if-none-match"] = cluster.ringEtag;

  const reply = await send(cluster, source, "/v1/ring", cluster.attemptTimeoutMs, headers);
  if (!reply) return false;

  const reported = reply.headers.get(CLUSTER_HEADER);
  cluster.recordId(source, reported);
  if (reported !== cluster.id) return false;
  if (reply.status !== 200) return reply.status === 304;

  // During a split, each side reports the other as down. Neither dropping nor adding such a member is safe,
  // because both move keys to the other side. A node without a quorum has no writes that the client could lose.
  const isCutOff = reply.headers.has(NO_QUORUM_HEADER);
  const inUse = new Set(cluster.endpoints.map(({ url }) => url));
  try {
    const document: RingDocument = JSON.parse(fromUtf8(reply.body));
    const { members } = document;
    const valid = members.filter(({ http, state }) => state !== "removed" && /^([\w.-]+|\[[\w:.]+\]):\d+$/.test(http));
    const urlOf = (address: string) => new URL(`${new URL(source.url).protocol}//${address}`).origin;
    const usable = valid.filter(({ http, alive }) => alive || isCutOff || inUse.has(urlOf(http)));

    // The ETag does not cover liveness, so it would hide the return of an omitted member.
    const etag = usable.length === valid.length ? reply.headers.get("etag") : undefined;
    const urls = members.map((member) => (valid.includes(member) ? urlOf(member.http) : undefined));
    cluster.setMembers(new Map(usable.map(({ http, zone }) => [urlOf(http), zone])), etag, new Ring(document, urls));
    warnOfUnknownZone(cluster, new Set(valid.map(({ zone }) => zone)));
    return true;
  } catch {
    return false;
  }
}

function warnOfUnknownZone(cluster: Cluster, zones: Set<string>): void {
  if (!cluster.zone || zones.has(cluster.zone) || cluster.hasWarnedOfZone) return;
  cluster.hasWarnedOfZone = true;
  console.warn(
    `starling: no member is in the client's zone "${cluster.zone}", so calls go to all zones; ` +
      `the members' zones are ${JSON.stringify([...zones].sort())}`,
  );
}

/** From where the client runs, a member's address may lead nowhere, or to another cluster. */
async function confirm(cluster: Cluster, endpoint: Endpoint): Promise<void> {
  endpoint.confirmAt = now() + Math.min(1000 * 2 ** endpoint.confirmations++, MAX_CONFIRM_DELAY);

  const reply = await send(cluster, endpoint, "/readyz", cluster.attemptTimeoutMs);
  if (reply?.status === 200 && reply.headers.get(CLUSTER_HEADER) === cluster.id) {
    endpoint.confirmations = 0;
    cluster.setConfirmed(endpoint, true);
  }
}
