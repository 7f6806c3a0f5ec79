// When a slow call is sent to a second node. All times are in milliseconds.

import { now } from "./clock.js";

const MIN_DELAY = 50;
const HISTORY_SIZE = 32;
const HISTORY_AGE = 750;

const CALLS_PER_HEDGE = 20;
const BURST = 32;
const OVERLOAD_PAUSE = 1000;

/** Counts since the client was created. */
export interface Stats {
  /** The requests that the client has made, without their retries and hedges. An update makes at least two. */
  calls: number;
  /** The attempts that were sent while an earlier attempt of the same call was still running. */
  hedges: number;
}

/** Derives the hedge delay from recent latency. */
export class Latency {
  /** It is undefined until there is a sample. */
  delay?: number;
  readonly #histories = new Map<object, { samples: { at: number; took: number }[]; p90: number }>();

  record(endpoint: object, took: number): void {
    const at = now();
    const isRecent = (sample: { at: number }) => at - sample.at < HISTORY_AGE;

    const samples = this.#histories.get(endpoint)?.samples ?? [];
    samples.unshift({ at, took });
    while (samples.length > HISTORY_SIZE || !isRecent(samples[samples.length - 1])) samples.pop();
    const times = samples.map((sample) => sample.took);
    this.#histories.set(endpoint, { samples, p90: quantile(times, 0.9) });

    // The median over the endpoints rises if the whole cluster is slow, but not if a minority is.
    const recent = [...this.#histories.values()].filter((history) => isRecent(history.samples[0]));
    const percentiles = recent.map((history) => history.p90);
    this.delay = Math.max(MIN_DELAY, 3 * quantile(percentiles, 0.5));
  }
}

function quantile(values: number[], fraction: number): number {
  return new Float64Array(values).sort()[Math.ceil(values.length * fraction) - 1];
}

/** A token bucket that keeps hedges from feeding an overload. */
export class Budget {
  readonly stats: Stats = { calls: 0, hedges: 0 };
  #tokens = BURST;
  #pausedUntil = 0;

  recordCall(): void {
    this.stats.calls++;
    this.#tokens = Math.min(this.#tokens + 1 / CALLS_PER_HEDGE, BURST);
  }

  /** Refunds the hedges of a call if the winning hedge was too fast for an overloaded cluster. */
  recordWin(took: number, hedges: number): void {
    if (took < MIN_DELAY) this.#tokens = Math.min(this.#tokens + hedges, BURST);
  }

  recordOverload(): void {
    this.#pausedUntil = now() + OVERLOAD_PAUSE;
  }

  /** Reports whether a hedge may be sent now, and counts it if so. */
  takeHedge(): boolean {
    if (this.#tokens < 1 || now() < this.#pausedUntil) return false;
    this.#tokens--;
    this.stats.hedges++;
    return true;
  }
}
