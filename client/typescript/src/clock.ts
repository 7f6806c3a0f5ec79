// The clocks and timers of the library. All times are in milliseconds.
//
// A node lives in real time, so the library must too, even while a test of the application fakes the global clocks
// and timers. Other files therefore use these functions, which are chosen once, when the library is loaded.

import { builtinModule } from "./runtime.js";

/** Only the timers of a server have `unref`, which lets the process exit before the timer fires. */
export type Timer = { unref?(): void };

interface Timers {
  setTimeout(callback: () => void, ms: number): Timer;
  clearTimeout(timer: Timer | undefined): void;
  setImmediate?(callback: () => void): void;
}

interface Scheduler {
  wait(ms: number, options: { ref: boolean }): Promise<void>;
  yield(): Promise<void>;
}

const timers = findTimers();
const monotonic = builtinModule<{ performance: Performance }>("node:perf_hooks")?.performance ?? performance;

/** The library's own tests replace these functions to simulate a machine that sleeps. */
export const clocks = { monotonic: monotonic.now.bind(monotonic), wall: findWallClock() };

/** Reads the monotonic clock. */
export const now = (): number => clocks.monotonic();

/** Reads the wall clock, as the time since 1970. */
export const wallNow = (): number => clocks.wall();

export const setTimeout = timers.setTimeout.bind(globalThis);
export const clearTimeout = timers.clearTimeout.bind(globalThis);

/** Calls back once the current turn of the event loop has ended. A browser has no cheap way to wait that long. */
export const afterTurn: (callback: () => void) => void = (timers.setImmediate ?? queueMicrotask).bind(globalThis);

/**
 * Reports whether a timer that was due at the given time is so late that this process must have been paused, for
 * example by blocking code. A node that seems slow may then not even have received its request.
 */
export const wasPaused = (due: number): boolean => now() - due > 25;

function findWallClock(): () => number {
  if (/^function now\(\) \{\s+\[native code\]/.test(String(Date.now))) return Date.now;

  // The clock was faked before the library was loaded. A new realm has a Date of its own.
  const vm = builtinModule<{ runInNewContext(code: string): () => number }>("node:vm");
  return vm?.runInNewContext("Date.now") ?? Date.now;
}

function findTimers(): Timers {
  const found = builtinModule<Timers>("node:timers") ?? (globalThis as unknown as Timers);
  const names = ["setTimeout", "clearTimeout", "setImmediate"] as const;
  if (names.every((name) => found[name]?.name === name)) return found;

  // Vitest and node:test replace the functions of node:timers too, but not the class of its scheduler.
  const scheduler = builtinModule<{ scheduler?: Scheduler }>("node:timers/promises")?.scheduler;
  const methods: Partial<Scheduler> | undefined = scheduler && Object.getPrototypeOf(scheduler);
  if (!methods?.wait || !methods.yield) return found;
  return schedulerTimers({ wait: methods.wait.bind(scheduler), yield: methods.yield.bind(scheduler) });
}

/**
 * Returns timers that wait in short steps. Cancelling a longer wait would need an AbortSignal, whose class jsdom
 * replaces, and a cancelled timer must not keep the process alive.
 */
function schedulerTimers(scheduler: Scheduler): Timers {
  const STEP = 50;
  const pending = new WeakSet<Timer>();

  return {
    setTimeout(callback, ms) {
      const due = now() + ms;
      const options = { ref: true };
      const timer = { unref: () => void (options.ref = false) };

      const step = () => void scheduler.wait(Math.min(Math.max(due - now(), 1), STEP), options).then(check);
      const check = () => pending.has(timer) && (now() < due ? step() : callback());
      pending.add(timer);
      step();
      return timer;
    },
    clearTimeout: (timer) => timer && pending.delete(timer),
    setImmediate: (callback) => void scheduler.yield().then(callback),
  };
}
