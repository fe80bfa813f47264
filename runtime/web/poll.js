// Asks for a page's data, again and again: never while the tab is hidden, never before the last answer
// came, and at most a twentieth of the time.
import { get, Problem } from './api.js';

/** What a page is asked with, while something runs, and after people have left. */
const EVERY = 5000;
const QUIET = 30_000;
const LEFT_AFTER = 10 * 60_000;
const SHARE = 20;
/** Calls that can be slow. Each keeps to the share by itself, so that the rest of its page stays live. */
const EXPENSIVE = ['errors', 'counts', 'settings', 'tokens'];
/** A slow answer beside the page's own does not keep that one back for longer. */
const TOGETHER = 300;

let touched = Date.now();
for (const kind of ['pointermove', 'keydown', 'scroll']) {
  addEventListener(kind, () => (touched = Date.now()), { passive: true });
}

/**
 * @typedef {Record<string, string | number | boolean | null | undefined>} Calls  names, and the addresses that answer them
 * @typedef {{got: Record<string, any>, wrong: Record<string, Problem>}} Answers
 */

/** The questions of one page, as long as it is shown. */
export class Poll {
  /**
   * @param {(answers: Answers) => Calls} calls  what to ask; later questions may rest on earlier answers
   * @param {(got: Record<string, any>) => number | undefined} every
   * @param {(answers: Answers, whole: boolean) => Promise<void>} hear  further questions wait for it
   */
  constructor(calls, every, hear) {
    this.calls = calls;
    this.every = every;
    this.hear = hear;
    /** @type {Answers} */
    this.answers = { got: {}, wrong: {} };
    this.abort = new AbortController();
    this.paused = false;
    /** When each expensive call may be repeated. @type {Map<string, number>} */
    this.due = new Map();
    /** The longest expensive call of the current refresh, in milliseconds. */
    this.longest = 0;
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    this.timer = undefined;
    this.seen = () => document.visibilityState === 'visible' && this.ask();
    document.addEventListener('visibilitychange', this.seen);
  }

  /** Asks now; `fresh` sees what was done a moment ago. */
  async ask(fresh = false) {
    clearTimeout(this.timer);
    this.abort.abort();
    const abort = (this.abort = new AbortController());
    const began = performance.now();
    this.longest = 0;
    if (fresh) this.due.clear();
    await this.round(fresh, abort.signal, new Set());
    if (abort.signal.aborted) return;
    this.hear(this.answers, true);
    const took = performance.now() - began - this.longest;
    const left = Date.now() - touched > LEFT_AFTER;
    const pause = left ? QUIET : (this.every(this.answers.got) ?? EVERY);
    if (!this.paused) this.timer = setTimeout(() => this.tick(), Math.max(pause, SHARE * took));
  }

  tick() {
    if (document.visibilityState === 'visible') this.ask();
  }

  /** @param {boolean} fresh @param {AbortSignal} signal @param {Set<string>} asked */
  async round(fresh, signal, asked) {
    while (!signal.aborted) {
      const calls = Object.entries(this.calls(this.answers));
      for (const [name, path] of calls) {
        if (!path && this.answers.wrong[name]?.status === 0) delete this.answers.wrong[name];
      }
      const isDue = (/** @type {string} */ call) =>
        !asked.has(call) && (this.due.get(call) ?? 0) <= performance.now();
      const wanted = calls.filter(([name, path]) => path && isDue(`${name} ${path}`));
      if (!wanted.length) break;
      /** A slow answer does not keep back the next questions either. @type {Promise<void> | undefined} */
      let beside;
      const goOn = () => (beside = this.early(signal).then(() => this.round(fresh, signal, asked)));
      const soon = setTimeout(goOn, TOGETHER);
      await Promise.all(
        wanted.map(async ([name, path]) => {
          asked.add(`${name} ${path}`);
          const sent = performance.now();
          await this.one(name, String(path), { fresh, signal });
          if (!EXPENSIVE.includes(name) || signal.aborted) return;
          const took = performance.now() - sent;
          this.longest = Math.max(this.longest, took);
          this.due.set(`${name} ${path}`, sent + SHARE * took);
        }),
      );
      clearTimeout(soon);
      if (signal.aborted) return;
      await this.hear(this.answers, false);
      await beside;
    }
  }

  /** Shows what has come, if that is a page already. @param {AbortSignal} signal */
  async early(signal) {
    const { got, wrong } = this.answers;
    const waits = this.calls(this.answers).main && !got.main && !wrong.main;
    if (!waits && !signal.aborted) await this.hear(this.answers, false);
  }

  /** @param {string} name @param {string} path @param {{fresh: boolean, signal: AbortSignal}} how */
  async one(name, path, how) {
    const { got, wrong } = this.answers;
    try {
      const answer = await get(path, how);
      if (how.signal.aborted) return;
      got[name] = answer;
      delete wrong[name];
    } catch (error) {
      if (how.signal.aborted) return;
      if (!(error instanceof Problem)) throw error;
      wrong[name] = error;
      // What is gone is not shown as if it were there; what cannot be asked for stays.
      if (error.status >= 400 && error.status < 500) delete got[name];
    }
  }

  stop() {
    clearTimeout(this.timer);
    this.abort.abort();
    document.removeEventListener('visibilitychange', this.seen);
  }
}
