// A log in the page: plain lines, so that the browser's own search finds them. Whatever has the
// attribute `data-log` shows the log at that address, and goes on while its attempt runs.
import { colours } from './ansi.js';
import { count, number, plain } from './text.js';

/** More than these freeze browsers; the rest is a download away. */
const LINES_MAX = 5000;
const LINE_MAX = 4000;
/** Lines drawn at once: the page stays usable while thousands come. */
const AGAIN_MS = 1500;

/** @type {Map<Element, Reader>} */
const readers = new Map();

/** Begins what the page shows anew, and ends what it shows no more. Called after each drawing. */
export function follow() {
  for (const [place, reader] of readers) {
    if (!place.isConnected || reader.path !== place.getAttribute('data-log')) {
      reader.close();
      readers.delete(place);
    }
  }
  for (const place of document.querySelectorAll('[data-log]')) {
    if (!readers.has(place)) readers.set(place, new Reader(place, place.getAttribute('data-log') ?? ''));
  }
}

/** One log and its place in the page. */
class Reader {
  /** @param {Element} place @param {string} path */
  constructor(place, path) {
    this.path = path;
    this.offset = 0;
    this.lines = 0;
    this.rest = '';
    this.ended = false;
    this.colours = colours();
    this.abort = new AbortController();
    this.list = document.createElement('div');
    this.list.className = 'lines';
    this.list.tabIndex = 0;
    this.list.setAttribute('role', 'log');
    this.list.setAttribute('aria-live', 'off');
    this.list.setAttribute('aria-label', 'Log');
    this.foot = document.createElement('p');
    this.foot.className = 'foot muted';
    this.more = document.createElement('button');
    this.more.className = 'newer';
    this.more.hidden = true;
    this.unseen = 0;
    this.more.onclick = () => this.toEnd();
    this.list.onscroll = () => this.atEnd() && this.toEnd();
    this.open = document.createElement('div');
    this.open.className = 'open';
    this.list.append(this.open);
    place.replaceChildren(this.list, this.more, this.foot);
    this.wake = () => document.visibilityState === 'visible' && this.abort.signal.aborted && this.read();
    this.sleep = () => document.visibilityState === 'hidden' && this.abort.abort();
    document.addEventListener('visibilitychange', this.wake);
    document.addEventListener('visibilitychange', this.sleep);
    this.read();
  }

  close() {
    this.ended = true;
    this.abort.abort();
    document.removeEventListener('visibilitychange', this.wake);
    document.removeEventListener('visibilitychange', this.sleep);
  }

  /** Reads to the attempt's end, through lost connections. A hidden page closes the stream. */
  async read() {
    this.abort = new AbortController();
    const { signal } = this.abort;
    this.say('…');
    while (!this.ended && !signal.aborted) {
      try {
        const headers = {
          accept: 'text/event-stream',
          'last-event-id': String(this.offset),
        };
        const answer = await fetch(this.path, { headers, signal });
        if (answer.status === 404 || answer.status === 409)
          return this.say('No log is available for this attempt.');
        if (!answer.ok || !answer.body) throw new Error(String(answer.status));
        const events = answer.headers.get('content-type')?.startsWith('text/event-stream');
        const text = answer.body.pipeThrough(new TextDecoderStream()).getReader();
        if (events) await this.events(text);
        else await this.whole(text);
      } catch {
        if (signal.aborted) return;
        this.say('Connection lost. Reconnecting…');
        await new Promise((done) => setTimeout(done, AGAIN_MS));
      }
    }
  }

  /** An attempt that has ended answers with its text. @param {ReadableStreamDefaultReader<string>} text */
  async whole(text) {
    for (;;) {
      const { value, done } = await text.read();
      if (done) break;
      this.print(value);
    }
    this.end();
  }

  /** @param {ReadableStreamDefaultReader<string>} text */
  async events(text) {
    let rest = '';
    this.say('Streaming live output.');
    for (;;) {
      const { value, done } = await text.read();
      if (done) return;
      const events = (rest + value).split(/\r?\n\r?\n/);
      rest = events.pop() ?? '';
      for (const event of events) this.event(event);
      if (this.ended) return;
    }
  }

  /** @param {string} event */
  event(event) {
    const field = (/** @type {string} */ name) =>
      event
        .split(/\r?\n/)
        .filter((row) => row.startsWith(`${name}:`))
        .map((row) => row.slice(name.length + 1).trimStart())
        .join('\n');
    const data = field('data');
    if (!data) return;
    const chunk = JSON.parse(data);
    if (field('event') === 'error') throw new Error(chunk.detail);
    this.offset = Number(field('id'));
    if (chunk.missing) this.print(`[${number(chunk.missing)} bytes before this were not kept]\n`);
    this.print(typeof chunk.data === 'string' ? chunk.data : decode(chunk.data?.base64));
    if (chunk.end) this.end();
  }

  /** @param {string} text */
  print(text) {
    const rows = (this.rest + text).split('\n');
    this.rest = rows.pop() ?? '';
    this.add(rows);
    // The line that is being written; it is replaced once it is whole.
    this.open.textContent = this.rest
      ? plain(
          colours()(this.rest.slice(0, LINE_MAX))
            .map(({ text }) => text)
            .join(''),
        )
      : '';
  }

  end() {
    if (this.rest) this.add([this.rest]);
    this.rest = this.open.textContent = '';
    this.ended = true;
    this.say(this.lines ? '' : 'No output.');
  }

  /** @param {string[]} rows */
  add(rows) {
    const follows = this.atEnd();
    const block = document.createDocumentFragment();
    const skipped = Math.max(0, rows.length - LINES_MAX);
    this.lines += skipped;
    for (const row of rows.slice(skipped)) block.append(this.line(row));
    this.open.before(block);
    while (this.list.childElementCount > LINES_MAX + 1) this.list.firstElementChild?.remove();
    if (follows) return this.toEnd();
    this.unseen += rows.length;
    this.more.hidden = this.unseen === 0;
    this.more.textContent = count(this.unseen, 'new line');
  }

  /** @param {string} text */
  line(text) {
    const row = document.createElement('div');
    this.lines += 1;
    row.id = `L${this.lines}`;
    const cut = text.length > LINE_MAX;
    for (const piece of this.colours(cut ? text.slice(0, LINE_MAX) : text)) {
      if (piece.style) {
        const part = document.createElement('span');
        part.className = piece.style;
        part.textContent = plain(piece.text);
        row.append(part);
      } else row.append(plain(piece.text));
    }
    if (cut) row.append(` … ${count(text.length - LINE_MAX, 'more character')}`);
    return row;
  }

  atEnd() {
    return this.list.scrollTop + this.list.clientHeight >= this.list.scrollHeight - 24;
  }

  toEnd() {
    this.list.scrollTop = this.list.scrollHeight;
    this.unseen = 0;
    this.more.hidden = true;
  }

  /** @param {string} text */
  say(text) {
    const left = this.lines - (this.list.childElementCount - 1);
    this.foot.textContent = left ? `${text} Download the log to see ${count(left, 'earlier line')}.` : text;
  }
}

/** @param {string} [base64] */
const decode = (base64 = '') =>
  new TextDecoder().decode(Uint8Array.from(atob(base64), (c) => c.charCodeAt(0)));
