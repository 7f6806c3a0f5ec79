import { Bucket, type BucketOptions } from "./bucket.js";
import { type Cluster, type Endpoint, MAX_TIMEOUT } from "./call.js";
import type { StarlingError } from "./errors.js";

export interface ClientOptions {
  /** An access token, or a function that returns the current one before each attempt. No timeout limits it. */
  token?: string | (() => string | Promise<string>);
  /** How long a call keeps retrying. The default is 10 seconds, and the limit is 29 minutes. */
  timeoutMs?: number;
  /** How long one node has for one attempt. The default is 3 seconds, and the limit is 10 seconds. */
  attemptTimeoutMs?: number;
  /** Receives each error that a retry may fix. For a watch or a feed, it is the only sign of an outage. */
  onRetry?: (error: StarlingError) => void;
  /** Replaces the global fetch, for example to present a client certificate. It must not retry. */
  fetch?: (url: string, init: RequestInit) => Promise<Response>;
}

/** A client for one cluster. It holds no resources between calls, so it need not be closed. */
export class Client {
  readonly #cluster: Cluster;

  /**
   * @param endpoints The nodes or proxies to fail over between, as a list or separated by commas. Each is a
   * URL or "host:port". The latter uses HTTPS if there is a token.
   */
  constructor(endpoints: string | readonly string[], options: ClientOptions = {}) {
    const { token, timeoutMs = 10_000, attemptTimeoutMs = 3000, onRetry } = options;
    if (!(timeoutMs >= 1 && timeoutMs <= MAX_TIMEOUT))
      throw new RangeError(`timeoutMs is ${timeoutMs}; must be 1 to ${MAX_TIMEOUT}`);
    if (!(attemptTimeoutMs >= 1 && attemptTimeoutMs <= 10_000))
      throw new RangeError(`attemptTimeoutMs is ${attemptTimeoutMs}; must be 1 to 10000`);
    if (!endpoints?.length) throw new RangeError("no endpoints given");
    const addresses = typeof endpoints === "string" ? endpoints.split(",") : endpoints;
    this.#cluster = {
      endpoints: addresses.map((address) => parseEndpoint(address.trim(), !!token)),
      token,
      fetch: options.fetch ?? ((url, init) => fetch(url, init)),
      timeoutMs,
      attemptTimeoutMs,
      onRetry,
    };
  }

  /** Returns a handle for a bucket, without sending a request. */
  bucket(name: string, options: BucketOptions = {}): Bucket {
    return new Bucket(this.#cluster, name, options);
  }
}

function parseEndpoint(address: string, secure: boolean): Endpoint {
  const url = address.includes("://") ? address : `${secure ? "https" : "http"}://${address}`;
  if (!/^https?:\/\/([\w.-]+|\[[\w:.]+\])(:\d+)?(\/[^@?#\s]*)?$/.test(url)) {
    // The message does not quote the address, which may contain a password.
    throw new RangeError("an endpoint must have the form [http[s]://]host[:port][/path]");
  }
  if (secure && url.startsWith("http:"))
    throw new RangeError(`endpoint ${url} is plain HTTP, but a token is set; use https`);
  return { url: new URL(url).href.replace(/\/+$/, ""), failures: 0, suspendedUntil: 0 };
}
