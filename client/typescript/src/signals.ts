// Waiting and cancellation. All times are in milliseconds.

import { clearTimeout, setTimeout, type Timer } from "./clock.js";

/**
 * Signals of which any one ends an operation. Combining them with AbortSignal.any would create a signal for every
 * call, which takes more than twice the CPU time of `onAbort`.
 */
export type Signals = readonly (AbortSignal | undefined)[];

export function checkSignal(signal: AbortSignal | undefined): void {
  if (signal && typeof signal.addEventListener !== "function")
    throw new TypeError("signal must be an AbortSignal; for an AbortController, pass controller.signal");
}

// All operations share one listener for each signal, because Node.js warns of a leak at the eleventh listener.
const callbacks = new WeakMap<AbortSignal, Set<() => void>>();

function notify(this: AbortSignal): void {
  for (const callback of callbacks.get(this) ?? []) callback();
}

/** Calls back when a signal aborts in the future. The caller must call the result to unsubscribe. */
export function onAbort(signals: Signals, callback: () => void): () => void {
  for (const signal of signals) {
    if (!signal) continue;
    const set = callbacks.get(signal) ?? new Set();
    if (!set.size) signal.addEventListener("abort", notify);
    callbacks.set(signal, set.add(callback));
  }

  return () => {
    for (const signal of signals) {
      const set = signal && callbacks.get(signal);
      if (set?.delete(callback) && !set.size) signal?.removeEventListener("abort", notify);
    }
  };
}

/** Waits for a time, or until a signal aborts. */
export function sleep(ms: number, ...signals: Signals): Promise<void> {
  return waitFor(new Promise(() => {}), ms, signals);
}

/** Waits for a promise. Returns undefined if the time is up or a signal aborts first. */
export function waitFor<T>(promise: Promise<T>, ms: number, signals: Signals = []): Promise<T | undefined> {
  let timer: Timer;
  let unsubscribe: () => void;

  return new Promise<T | undefined>((resolve, reject) => {
    const wake = () => resolve(undefined);
    if (signals.some((signal) => signal?.aborted)) wake();
    if (ms < Infinity) timer = setTimeout(wake, Math.max(ms, 0));
    unsubscribe = onAbort(signals, wake);
    promise.then(resolve, reject);
  }).finally(() => {
    clearTimeout(timer);
    unsubscribe();
  });
}

/**
 * Returns a generator whose `return` and `throw` take effect at once. An ordinary generator queues them behind a
 * pending `next`, which in a watch lasts until the key changes.
 */
export function interruptible<T>(
  signal: AbortSignal | undefined,
  generate: (signals: Signals) => AsyncIterable<T>,
): AsyncGenerator<T, void> {
  const left = new AbortController();
  const generator = (async function* (): AsyncGenerator<T, void> {
    try {
      for await (const item of generate([signal, left.signal])) {
        signal?.throwIfAborted();
        yield item;
      }
    } catch (error) {
      if (!left.signal.aborted) throw error;
    }
  })();

  for (const name of ["return", "throw"] as const) {
    const finish = generator[name].bind(generator);
    generator[name] = (argument: undefined) => {
      left.abort();
      return finish(argument);
    };
  }
  return generator;
}
