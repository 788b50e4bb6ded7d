// Polling of one resource.

import { redraw } from "./dom.js";

/** Data counts as stale when its update is overdue by this time. An upgrade closes the port for about a second. */
const STALE_AFTER_MS = 4000;
/** The pause after a slow response is this multiple of its duration, so that open pages do not load a busy node. */
const BACKOFF_FACTOR = 4;
const PAUSE_MAX_MS = 10_000;

/**
 * The latest response for a resource. There is at most one request at a time.
 * @template T
 */
export class Feed {
  /** @type {T | null} */
  value = null;
  /** @type {unknown} */
  error = null;
  /** The time of the latest response, by the browser's clock. */
  updatedAt = 0;

  #intervalMs;
  #load;
  /** @type {string | null} */
  #path = null;
  #dueAt = 0;
  #isLoading = false;
  /** @type {number | null} */
  #waitingSince = null;

  /**
   * @param {number} intervalMs
   * @param {(path: string) => Promise<T>} load
   */
  constructor(intervalMs, load) {
    this.#intervalMs = intervalMs;
    this.#load = load;
  }

  get isStale() {
    return this.#waitingSince !== null && performance.now() - this.#waitingSince > STALE_AFTER_MS;
  }

  /** Makes the next request due now. */
  expire() {
    this.#dueAt = 0;
  }

  /**
   * Sends a request if one is due. Another path discards the value, and so does `null`, which requests nothing.
   * @param {string | null} path
   */
  poll(path) {
    if (path !== this.#path) {
      this.#path = path;
      this.value = this.error = this.#waitingSince = null;
      this.expire();
    }
    if (path !== null && !this.#isLoading && performance.now() >= this.#dueAt) void this.#request(path);
  }

  /** @param {string} path */
  async #request(path) {
    const start = performance.now();
    this.#isLoading = true;
    this.#waitingSince ??= start;
    this.#dueAt = Number.POSITIVE_INFINITY;
    try {
      const value = await this.#load(path);
      if (path !== this.#path) return;
      this.value = value;
      this.error = this.#waitingSince = null;
      this.updatedAt = Date.now();
    } catch (error) {
      if (path === this.#path) this.error = error;
    } finally {
      const pause = Math.min((performance.now() - start) * BACKOFF_FACTOR, PAUSE_MAX_MS);
      // `expire` may have been called meanwhile.
      this.#dueAt = Math.min(this.#dueAt, start + Math.max(this.#intervalMs, pause));
      this.#isLoading = false;
      redraw();
    }
  }
}
