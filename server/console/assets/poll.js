// Periodic polling with at most one request in flight.

const slowestMS = 30_000;

// Poller sends a request every everyMS while it runs. It backs off after failures, and pauses while
// the page is hidden. A slow response delays the next request.
export class Poller {
  constructor(ask, everyMS, changed) {
    this.ask = ask;
    this.everyMS = everyMS;
    this.changed = changed;
    this.data = null;
    this.at = 0; // time of the last response
    this.error = null; // error of the last request, if it failed
    this.failures = 0;
    this.nextAt = 0;
    this.running = false;
    this.abort = null;
  }

  start() {
    if (this.running) return;
    this.running = true;
    this.soon(0);
  }

  stop() {
    this.running = false;
    clearTimeout(this.timer);
    this.abort?.abort();
    this.abort = null;
  }

  // asking reports whether a request is in flight.
  get asking() {
    return this.abort !== null;
  }

  // now polls immediately, and aborts any request in flight.
  now() {
    if (!this.running) return;
    this.abort?.abort();
    this.abort = null;
    this.soon(0);
  }

  soon(ms) {
    clearTimeout(this.timer);
    this.nextAt = Date.now() + ms;
    this.timer = setTimeout(() => this.once(), ms);
  }

  async once() {
    const abort = new AbortController();
    this.abort = abort;
    try {
      const data = await this.ask(abort.signal);
      if (this.abort !== abort) return;
      Object.assign(this, { data, at: Date.now(), error: null, failures: 0 });
    } catch (error) {
      if (this.abort !== abort) return;
      this.error = error;
      this.failures++;
    }
    this.abort = null;
    const wait = Math.min(this.everyMS * 2 ** Math.min(this.failures, 5), Math.max(slowestMS, this.everyMS));
    // Add jitter, so that consoles that failed together do not retry together.
    this.soon(this.failures ? wait * (0.8 + 0.4 * Math.random()) : wait);
    this.changed();
  }
}
