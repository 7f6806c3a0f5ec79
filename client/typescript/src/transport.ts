// The two ways to send an HTTP request.
//
// Servers use node:http, because fetch gives no control over connections. Over HTTP/2, aborting a fetch keeps
// its connection, so retries and hedges would use a dead connection again. The fetch of Deno and Bun also
// resends requests without reporting it.

import { builtinModule } from "./runtime.js";

const MAX_IDLE = 128; // For each endpoint.
const IDLE_TIMEOUT = 4000; // Proxies commonly close idle connections after 5 seconds or more.

/** Headers by their names in lower case. Their values have one character for each byte. */
export type Fields = Record<string, string>;

export interface Message {
  method: string;
  headers: Fields;
  /** No call waits for the response, so the request does not keep the process alive. */
  isBackground?: boolean;
  body?: Uint8Array;
}

export interface Head {
  status: number;
  /** The Headers class would take a tenth of a call's CPU time. */
  headers: ReadonlyMap<string, string>;
}

/** One request and its response. The caller must close it. */
export interface Exchange {
  head: Promise<Head>;
  /** Returns the next chunk of the body, or undefined at its end. */
  read(): Promise<Uint8Array | undefined>;
  /** Reports whether a request that ended for this reason may have reached the server. */
  maybeSent(reason: unknown): boolean;
  close(): void;
}

export interface Transport {
  /** Whether a response may belong to a second copy of the request, which the runtime sent by itself. */
  resends: boolean;
  /** Whether every request goes straight to its address, and not through a forward proxy. */
  isDirect: boolean;
  send(url: string, message: Message): Exchange;
  close(): void;
}

export type Fetch = (url: string, init: RequestInit) => Promise<Response>;

// The parts of Node's API that are used here. Importing them would break bundlers that build for browsers.
interface Process {
  versions?: { node?: string; deno?: string; bun?: string };
}

interface HttpModule {
  Agent: new (options: object) => { destroy(): void };
  request(url: string, options: object): ClientRequest;
}

interface Emitter<Events> {
  on<Name extends keyof Events>(name: Name, listener: (argument: Events[Name]) => void): void;
}

interface Socket extends Emitter<{ connect: void; secureConnect: void }> {
  connecting: boolean;
  unref(): void;
}

interface IncomingMessage extends Emitter<{ error: Error; readable: void; end: void }> {
  read(): Uint8Array | null;
  statusCode: number;
  rawHeaders: string[];
}

interface ClientRequest extends Emitter<{ socket: Socket; response: IncomingMessage; error: Error }> {
  reusedSocket: boolean;
  writableFinished: boolean;
  end(body?: Uint8Array): void;
  destroy(): void;
}

/** Returns the transport for the caller's fetch, or else the best transport of this runtime. */
export function newTransport(custom?: Fetch): Transport {
  const { process, navigator } = globalThis as { process?: Process; navigator?: Navigator };
  const { node, deno, bun } = process?.versions ?? {};
  // The simulated browsers of test runners run in Node.js, and their fetch is missing or enforces CORS.
  const isNode = !!node && !deno && !bun && (!navigator || /^Node\.js|jsdom\/|HappyDOM\//.test(navigator.userAgent));

  // Other runtimes, and earlier versions of Deno and Bun, emulate node:http on top of their fetch. Its silent
  // resends would make the client report an applied write as not applied.
  const hasSockets = isNode || isAtLeast(deno, 2, 8) || isAtLeast(bun, 1, 5);
  if (!custom && hasSockets) return socketTransport(builtinModule("node:http")!, builtinModule("node:https")!);
  return fetchTransport(custom ?? ((url, init) => fetch(url, init)), !isNode);
}

function isAtLeast(version: string | undefined, major: number, minor: number): boolean {
  const [first, second] = (version ?? "0.0").split(".").map(Number);
  return first > major || (first === major && second >= minor);
}

function socketTransport(http: HttpModule, https: HttpModule): Transport {
  // An agent's timeout closes only idle connections, and idle connections do not keep the process alive.
  const [plain, secure] = [http, https].map((module) => ({
    module,
    agent: new module.Agent({ keepAlive: true, noDelay: true, maxFreeSockets: MAX_IDLE, timeout: IDLE_TIMEOUT }),
  }));

  return {
    resends: false,
    isDirect: true,
    send(url, message) {
      const { method, headers } = message;
      const { module, agent } = url.startsWith("https:") ? secure : plain;
      return socketExchange(module.request(url, { agent, method, headers }), message);
    },
    close() {
      plain.agent.destroy();
      secure.agent.destroy();
    },
  };
}

function socketExchange(request: ClientRequest, { body, isBackground }: Message): Exchange {
  let connected = false;
  let complete = false;
  let response: IncomingMessage;
  let failure: Error | undefined;
  let wake: (() => void) | undefined;

  request.on("socket", (socket) => {
    if (isBackground) socket.unref();

    // Deno resends a request that fails on a reused socket, even a request that was destroyed on purpose.
    request.reusedSocket = false;
    connected ||= !socket.connecting;
    if (connected) return;
    socket.on("connect", () => (connected = true));
    socket.on("secureConnect", () => (connected = true));
  });

  const { promise: head, resolve, reject } = Promise.withResolvers<Head>();
  const fail = (error: Error) => {
    failure ??= error;
    reject(error);
    wake?.();
  };

  request.on("error", fail);
  request.on("response", (message) => {
    response = message;
    message.on("error", fail);
    message.on("readable", () => wake?.());
    message.on("end", () => {
      complete = true;
      wake?.();
    });
    resolve({ status: message.statusCode, headers: collectHeaders(message.rawHeaders) });
  });
  request.end(body);

  return {
    head,
    async read() {
      for (; !complete; await new Promise<void>((resolve) => (wake = resolve))) {
        const chunk = response.read();
        if (chunk) return chunk;
        if (failure) throw failure;
      }
      return undefined;
    },
    maybeSent: () => connected,
    close() {
      if (!complete || !request.writableFinished) request.destroy();
    },
  };
}

function collectHeaders(raw: string[]): Map<string, string> {
  const headers = new Map<string, string>();
  for (let i = 0; i < raw.length; i += 2) {
    const name = raw[i].toLowerCase();
    headers.set(name, headers.has(name) ? `${headers.get(name)}, ${raw[i + 1]}` : raw[i + 1]);
  }
  return headers;
}

function fetchTransport(fetch: Fetch, resends: boolean): Transport {
  const send = (url: string, { method, headers, body }: Message): Exchange => {
    const controller = new AbortController();
    let reader: ReadableStreamDefaultReader<Uint8Array> | undefined;

    const start = async () => {
      const response = await fetch(url, {
        method,
        headers: new Headers(headers),
        body: body as RequestInit["body"],
        signal: controller.signal,
        cache: "no-store",
        credentials: "omit",
        redirect: "manual",
      });
      reader = response.body?.getReader();
      return { status: response.status, headers: new Map(response.headers) };
    };

    return {
      head: start(),
      read: async () => (await reader?.read())?.value,
      // After a silent resend, a refused connection says nothing about the first copy of the request.
      maybeSent: (reason) => resends || !causesOf(reason).every(failedToConnect),
      close: () => controller.abort(),
    };
  };
  return { resends, isDirect: false, send, close() {} };
}

/** Returns the errors of an AggregateError, which may come from another realm, or else the reason itself. */
export function causesOf(reason: unknown): unknown[] {
  const { errors } = (reason ?? {}) as { errors?: unknown };
  return Array.isArray(errors) ? errors : [reason];
}

function failedToConnect(reason: unknown): boolean {
  const { syscall, code } = (reason ?? {}) as { syscall?: string; code?: string };
  return syscall === "connect" || syscall === "getaddrinfo" || code === "UND_ERR_CONNECT_TIMEOUT";
}
