// The owners of each key, as GET /v1/ring lists them. A node that is no owner must forward a write.

import { encodeText, fromByteString } from "./encoding.js";

export interface RingDocument {
  hash: string;
  members: { http: string; zone: string; state: string; alive: boolean }[];
  owners: number[][];
  buckets?: Record<string, RingBucket>;
}

interface RingBucket {
  stored_name?: string;
  partition_delimiter?: string;
}

export class Ring {
  readonly #owners: (string | undefined)[][];
  readonly #buckets: ReadonlyMap<string, RingBucket>;

  /** @param urls The URL of each of the document's members, if it has a valid address. */
  constructor({ hash, owners, buckets }: RingDocument, urls: (string | undefined)[]) {
    this.#owners = hash === "xxh64" ? owners.map((members) => members.map((i) => urls[i])) : [];
    this.#buckets = new Map(Object.entries(buckets ?? {}));
  }

  /** Returns the URLs of a key's owners, in ring order. */
  owners(bucketPath: string, key: string): readonly (string | undefined)[] {
    const name = decodeURIComponent(bucketPath.slice(bucketPath.lastIndexOf("/") + 1));
    const { stored_name: storedName, partition_delimiter: delimiter } = this.#buckets.get(name) ?? {};

    const partitionKey = delimiter ? key.split(delimiter, 1)[0] : key;
    const position = xxh64(fromByteString(encodeText(`${storedName || name}\0${partitionKey}`)));
    return this.#owners[Number((position * BigInt(this.#owners.length)) >> 64n)] ?? [];
  }
}

const [P1, P2, P3] = [0x9e3779b185ebca87n, 0xc2b2ae3d27d4eb4fn, 0x165667b19e3779f9n];
const [P4, P5] = [0x85ebca77c2b2ae63n, 0x27d4eb2f165667c5n];

const wrap = (x: bigint) => BigInt.asUintN(64, x);
const rotate = (x: bigint, bits: bigint) => wrap((x << bits) | (wrap(x) >> (64n - bits)));
const round = (accumulator: bigint, lane: bigint) => wrap(rotate(accumulator + lane * P2, 31n) * P1);

/** Returns XXH64 with seed 0. It is implemented here because this package has no dependencies. */
function xxh64(data: Uint8Array): bigint {
  const view = new DataView(data.buffer, data.byteOffset, data.length);
  let [h, at] = [P5, 0];
  if (data.length >= 32) {
    let sums = [P1 + P2, P2, 0n, -P1];
    for (; at + 32 <= data.length; at += 32) {
      sums = sums.map((sum, i) => round(sum, view.getBigUint64(at + 8 * i, true)));
    }
    h = rotate(sums[0], 1n) + rotate(sums[1], 7n) + rotate(sums[2], 12n) + rotate(sums[3], 18n);
    for (const sum of sums) h = wrap((h ^ round(0n, sum)) * P1 + P4);
  }

  h += BigInt(data.length);
  for (; at + 8 <= data.length; at += 8) h = rotate(h ^ round(0n, view.getBigUint64(at, true)), 27n) * P1 + P4;
  for (; at + 4 <= data.length; at += 4) h = rotate(h ^ (BigInt(view.getUint32(at, true)) * P1), 23n) * P2 + P3;
  for (; at < data.length; at++) h = rotate(h ^ (BigInt(data[at]) * P5), 11n) * P1;

  h = wrap(h);
  h = wrap((h ^ (h >> 33n)) * P2);
  h = wrap((h ^ (h >> 29n)) * P3);
  return h ^ (h >> 32n);
}
