// An attempt and its hedges. All times are in milliseconds.

import type { Attempt, Reply } from "./attempt.js";
import { clearTimeout, now, setTimeout, type Timer, wasPaused } from "./clock.js";
import { hasProblem, UnavailableError } from "./errors.js";

/** What a race needs from its call. */
export interface Rules {
  /** Returns how long an attempt may take before it counts as slow. */
  delay(): number;
  /** Reports whether attempts of this request may race, as far as the client knows. */
  canHedge(): boolean;
  /** Sends a hedge for the attempt, unless that is not allowed now. */
  hedge(running: Attempt): Attempt | undefined;
  /** Returns the response of an attempt that succeeds. */
  receive(attempt: Attempt): Promise<Reply>;
  cancel(attempt: Attempt): void;
}

export type Result = { attempt: Attempt } & ({ reply: Reply; hedges: number } | { error: unknown });

/** Runs at most two attempts at once, until one succeeds or none is left. */
export function race(first: Attempt, rules: Rules): Promise<Result> {
  return new Promise((resolve) => new Race(rules, resolve).enter(first));
}

class Race {
  readonly #running = new Set<Attempt>(); // The oldest attempt is first.
  #timer?: Timer;
  #entered = 0;
  #mayHedge = true;
  #failure?: Result;

  constructor(
    private readonly rules: Rules,
    private readonly resolve: (result: Result) => void,
  ) {}

  enter(attempt: Attempt): void {
    this.#running.add(attempt);
    this.rules.receive(attempt).then(
      (reply) => this.#succeed(attempt, reply),
      (error) => this.#fail(attempt, error),
    );

    // Later hedges back off, so that a few calls to an unavailable key cannot use up the budget.
    // A shared attempt has been running already.
    const delay = this.rules.delay() * 2 ** Math.max(0, this.#entered++ - 1);
    this.#schedule(attempt.start + delay);
  }

  #schedule(due: number): void {
    clearTimeout(this.#timer);
    if (due === Infinity) return;

    // After blocking code, timers run before sockets are read. The second timer lets a waiting response win. After
    // a long pause, the request may not have left yet, so the node gets its whole delay again.
    const wait = () => (this.#timer = setTimeout(() => this.#hedge(), wasPaused(due) ? this.rules.delay() : 1));
    this.#timer = setTimeout(wait, Math.max(Math.ceil(due - now()), 0));
  }

  #hedge(): void {
    const running = [...this.#running];
    const delay = this.rules.delay();
    for (const { endpoint, start } of running) {
      if (endpoint.respondedAt < start && now() - start >= delay) endpoint.markSlow();
    }

    const [oldest, replaced] = running;
    const hedge = this.#mayHedge && !running.some(({ head }) => head) && this.rules.hedge(oldest);
    if (!hedge) return this.#schedule(now() + delay);

    if (this.#running.delete(replaced)) this.rules.cancel(replaced);
    this.enter(hedge);
  }

  #succeed(attempt: Attempt, reply: Reply): void {
    if (!this.#running.delete(attempt)) return;

    for (const loser of this.#running) {
      if (loser.start < attempt.start && loser.endpoint !== attempt.endpoint) loser.endpoint.markSlow();
      this.rules.cancel(loser);
    }
    this.#finish({ attempt, reply, hedges: this.#entered - 1 });
  }

  #fail(attempt: Attempt, error: unknown): void {
    if (!this.#running.delete(attempt)) return;

    // These responses concern only the hedge, and say nothing about the call.
    const isRejectedHedge = attempt.isHedge && (hasProblem(error, "hedge-refused") || attempt.head?.status === 421);
    if (!isRejectedHedge || !this.#failure) this.#failure = { attempt, error };
    if (isRejectedHedge || !(error instanceof UnavailableError)) this.#mayHedge = false;
    if (!attempt.isHedge && hasProblem(error, "attempt-refused")) this.#cancelHedge(isStalled);

    // A running hedge was then sent before the bucket's policy was known, and can only be refused.
    if (!attempt.isHedge && attempt.timedOut && !this.rules.canHedge()) this.#cancelHedge(() => true);

    if (!this.#running.size) this.#finish(this.#failure);
    else if (attempt.isHedge && hasProblem(error, "attempt-refused")) this.#hedge();
  }

  /** Cancels the hedge if it is useless, so that a retry can go to a node that responds. */
  #cancelHedge(isUseless: (hedge: Attempt) => boolean): void {
    for (const hedge of this.#running) {
      if (!isUseless(hedge)) continue;
      this.#running.delete(hedge);
      this.rules.cancel(hedge);
    }
  }

  #finish(result: Result): void {
    clearTimeout(this.#timer);
    this.#running.clear();
    this.resolve(result);
  }
}

/** Reports whether the endpoint of an attempt is avoided, and still silent. */
function isStalled({ endpoint, start }: Attempt): boolean {
  return endpoint.isSlow && endpoint.respondedAt < start;
}
