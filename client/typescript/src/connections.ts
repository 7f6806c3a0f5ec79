// The limit on the requests that a client has in flight. See "Limiting connections" in docs/build/clients.md.

import { now } from "./clock.js";
import type { Endpoint } from "./endpoint.js";
import { type Signals, waitFor } from "./signals.js";

export const DEFAULT_MAX_CONNECTIONS = 256;

interface Waiter {
  /** Returns the endpoint that the waiter prefers now. */
  pick(): Endpoint;
  /** Hands over a slot. It is undefined once the waiter has stopped waiting. */
  grant?: (endpoint: Endpoint) => void;
}

interface WaitOptions {
  /** The monotonic time at which the wait ends, in milliseconds. */
  deadline: number;
  signals: Signals;
  /** The caller goes before those that are already waiting. */
  isUrgent?: boolean;
}

/**
 * Hands out slots, each of which allows one request and its hedge.
 *
 * An endpoint may take a slot only while it holds fewer slots than are free. Frozen nodes therefore always leave
 * some for the others, however many are frozen. See Choudhury and Hahne, "Dynamic Queue Length Thresholds for
 * Shared-Memory Packet Switches" (1998).
 */
export class Slots {
  #free: number;
  readonly #held = new Map<Endpoint, number>();
  readonly #queues = new Map<Endpoint, Waiter[]>();

  /** @param hasChoice Reports whether the client has several endpoints. A single endpoint may hold all slots. */
  constructor(
    limit: number,
    private readonly hasChoice: () => boolean,
  ) {
    this.#free = limit;
  }

  /** Takes a slot if that needs no wait. If it returns true, the caller must call `release`. */
  tryAcquire(endpoint: Endpoint): boolean {
    return !this.#queues.has(endpoint) && this.#take(endpoint);
  }

  /**
   * Waits for a slot at the endpoint that `pick` prefers, which may change during the wait. The caller must release
   * the returned endpoint. The result is undefined if the time is up or a signal aborts first.
   */
  async acquire(pick: () => Endpoint, { deadline, signals, isUrgent }: WaitOptions): Promise<Endpoint | undefined> {
    const waiter: Waiter = { pick };
    let granted: Endpoint | undefined;
    const ready = new Promise<void>((resolve) => (waiter.grant = (endpoint) => resolve(void (granted = endpoint))));

    this.#enqueue(pick(), waiter, isUrgent);
    this.#dispatch();
    await waitFor(ready, deadline - now(), signals);

    waiter.grant = undefined;
    return granted;
  }

  release(endpoint: Endpoint): void {
    const held = this.#held.get(endpoint)! - 1;
    if (held) this.#held.set(endpoint, held);
    else this.#held.delete(endpoint);

    this.#free++;
    this.#dispatch();
  }

  #take(endpoint: Endpoint): boolean {
    const held = this.#held.get(endpoint) ?? 0;
    if (this.#free <= (this.hasChoice() ? held : 0)) return false;

    this.#held.set(endpoint, held + 1);
    this.#free--;
    return true;
  }

  #enqueue(endpoint: Endpoint, waiter: Waiter, isUrgent = false): void {
    const queue = this.#queues.get(endpoint) ?? [];
    if (isUrgent) queue.unshift(waiter);
    else queue.push(waiter);
    this.#queues.set(endpoint, queue);
  }

  /** Grants slots to the first waiters of each queue, and moves those that now prefer another endpoint. */
  #dispatch(): void {
    for (const [endpoint, queue] of this.#queues) {
      for (; queue.length; queue.shift()) {
        const [waiter] = queue;
        if (!waiter.grant) continue;

        const preferred = waiter.pick();
        if (this.#take(preferred)) waiter.grant(preferred);
        else if (preferred !== endpoint) this.#enqueue(preferred, waiter);
        else break;
      }
      if (!queue.length) this.#queues.delete(endpoint);
    }
  }
}
