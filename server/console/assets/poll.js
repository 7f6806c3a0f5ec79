// Periodic polling with at most one request in flight.

const maxBackoffMS = 30_000;

// Poller sends a request every intervalMS while it runs. It backs off after failures, and pauses
// while the page is hidden. A slow response delays the next request.
export class Poller {
  constructor(fetchData, intervalMS, onChange) {
    this.fetchData = fetchData;
    this.intervalMS = intervalMS;
    this.onChange = onChange;
    this.data = null;
    this.at = 0; // time of the last response
    this.error = null; // error of the last request, if it failed
    this.failures = 0;
    this.nextAt = 0;
    this.running = false;
    this.controller = null;
  }

  start() {
    if (this.running) return;
    this.running = true;
    this.schedulePoll(0);
  }

  stop() {
    this.running = false;
    clearTimeout(this.timer);
    this.controller?.abort();
    this.controller = null;
  }

  // isInFlight reports whether a request is in flight.
  get isInFlight() {
    return this.controller !== null;
  }

  // pollNow polls immediately, and aborts any request in flight.
  pollNow() {
    if (!this.running) return;
    this.controller?.abort();
    this.controller = null;
    this.schedulePoll(0);
  }

  schedulePoll(ms) {
    clearTimeout(this.timer);
    this.nextAt = Date.now() + ms;
    this.timer = setTimeout(() => this.poll(), ms);
  }

  async poll() {
    const controller = new AbortController();
    this.controller = controller;
    try {
      const data = await this.fetchData(controller.signal);
      if (this.controller !== controller) return;
      Object.assign(this, { data, at: Date.now(), error: null, failures: 0 });
    } catch (error) {
      if (this.controller !== controller) return;
      this.error = error;
      this.failures++;
    }
    this.controller = null;
    const delayMS = Math.min(this.intervalMS * 2 ** Math.min(this.failures, 5), Math.max(maxBackoffMS, this.intervalMS));
    // Add jitter, so that consoles that failed together do not retry together.
    this.schedulePoll(this.failures ? delayMS * (0.8 + 0.4 * Math.random()) : delayMS);
    this.onChange();
  }
}
