// What the page computes by itself: times, texts, log colours, commands, forms.
import assert from 'node:assert/strict';
import { test } from 'node:test';

// lit-html looks for a document when it is loaded; nothing is drawn here.
Object.assign(globalThis, {
  document: { createComment: () => ({}), createTreeWalker: () => ({}) },
  location: { origin: 'http://node:7180' },
});
const WEB = '../../runtime/web';
const { away, clock, duration, filter, letters, moment, span } = await import(`${WEB}/time.js`);
const { line, plain } = await import(`${WEB}/text.js`);
const { colours } = await import(`${WEB}/ansi.js`);
const { curl, dtask, quote } = await import(`${WEB}/copy.js`);
const { changes, formOf, specOf, words, yaml } = await import(`${WEB}/spec.js`);
const { dayBegins } = await import(`${WEB}/heat.js`);
const { steady } = await import(`${WEB}/steady.js`);
const { mark, local } = await import(`${WEB}/fires.js`);
const { many } = await import(`${WEB}/acts.js`);
const { perform } = await import(`${WEB}/dialog.js`);

const HOUR = 3_600_000;

test('a moment stands with its zone, whichever locale knows the letters', () => {
  const now = Date.parse('2026-03-17T12:00:00Z');
  assert.equal(moment('2026-03-17T01:30:00Z', 'Europe/Paris', now, true), 'Tue 17 March 02:30 CET');
  assert.equal(moment('2026-03-17T01:30:00Z', 'Europe/Paris', now), '02:30 CET');
  assert.equal(moment('2026-03-16T01:30:00Z', 'America/New_York', now), 'Sun 15 Mar 21:30 EDT');
  assert.equal(moment('2025-03-16T01:30:00Z', 'UTC', now), 'Sun 16 Mar 2025 01:30 UTC');
  assert.equal(letters(now, 'Asia/Kathmandu'), '+05:45');
});

test('durations have two units at most', () => {
  const cases = [
    [0, '0 ms'],
    [400, '400 ms'],
    [9940, '9.9 s'],
    [59_000, '59 s'],
    [192_000, '3 min 12 s'],
    [12 * HOUR, '12 h'],
    [26 * HOUR, '1 d 2 h'],
  ];
  for (const [ms, said] of cases) assert.equal(span(ms), said);
  assert.equal(duration('1h30m'), 1.5 * HOUR);
  assert.equal(duration('1m250ms'), 60_250);
  assert.equal(duration(null), 0);
  assert.equal(away(0, 3 * HOUR), '3 h ago');
  assert.equal(away(7 * 60_000, 0), 'in 7 min');
  assert.equal(filter('-12h', 20 * HOUR), 8 * HOUR);
});

test('a day begins at its own midnight, also where clocks change', () => {
  const day = (/** @type {string} */ at, /** @type {string} */ zone) => {
    const from = dayBegins(Date.parse(at), zone);
    return [clock(from, zone), (dayBegins(from + 30 * HOUR, zone) - from) / HOUR];
  };
  assert.deepEqual(day('2026-03-17T12:00:00Z', 'Europe/Paris'), ['00:00', 24]);
  assert.deepEqual(day('2026-03-29T12:00:00Z', 'Europe/Paris'), ['00:00', 23]);
  assert.deepEqual(day('2026-10-25T12:00:00Z', 'Europe/Paris'), ['00:00', 25]);
  assert.deepEqual(day('2026-10-25T00:30:00Z', 'Europe/Paris'), ['00:00', 25]);
});

test('a change of the clocks is told in words', () => {
  const fire = {
    local: '2026-03-29T03:00:00',
    named: '2026-03-29T02:30:00',
    abbreviation: 'CEST',
    mark: 'moved',
  };
  assert.equal(mark(fire), 'DST skips 02:30; runs at 03:00 CEST');
  assert.equal(local(fire, { now: Date.parse('2026-03-01T00:00:00Z') }), 'Sun 29 March 03:00 CEST');
});

test('nothing in a text hides or turns', () => {
  assert.equal(plain('a\u202Egpj.exe'), 'a‹U+202E›gpj.exe');
  assert.equal(plain('\u0000\u001b[2J\u007f'), '\\x00\\x1b[2J\\x7f');
  assert.equal(line('first\nsecond'), 'first');
  assert.equal(line('x'.repeat(1_000_000), 5), 'xxxxx…');
});

test('a log keeps its colours and loses all other sequences', () => {
  const read = colours();
  const seen = (/** @type {string} */ text) =>
    read(text)
      .map(({ text, style }) => (style ? `${style}(${text})` : text))
      .join('');
  assert.equal(seen('\u001b[32mok\u001b[0m done'), 'c2(ok) done');
  assert.equal(
    seen('\u001b]0;title\u0007\u001b[2K\u001b[1;31mbad'),
    'c1 bold(bad)'.replace('c1 bold', 'bold c1'),
  );
  assert.equal(seen('still\u001b[m so'), 'bold c1(still) so');
  assert.equal(seen('10 %\r20 %\r'), '20 %');
  assert.equal(seen('\u001b[38;5;196mred \u001b[38;2;0;0;255mblue\u001b[39m'), 'c1(red )c4(blue)');
});

test('a command is quoted as a shell reads it', () => {
  assert.equal(quote("it's"), `'it'\\''s'`);
  assert.equal(dtask(['task', 'pause', 'a', '--note', 'two words']), "dtask task pause a --note 'two words'");
  const far = { nodes: [{ grpc: '10.0.0.1:7100' }, { grpc: '10.0.0.2:7100' }] };
  assert.equal(dtask(['queue', 'list'], far), 'dtask --server 10.0.0.1:7100,10.0.0.2:7100 queue list');
  assert.equal(
    curl({ method: 'DELETE', path: '/v1/tasks/a' }),
    'curl -sS --fail-with-body -X DELETE http://node:7180/v1/tasks/a',
  );
  const body = curl({ method: 'POST', path: '/v1/tasks', body: { type: 'noop' } });
  assert.equal(
    body,
    `curl -sS --fail-with-body http://node:7180/v1/tasks -H 'content-type: application/json' -d '{"type":"noop"}'`,
  );
});

const TASK = {
  id: 'nightly',
  name: 'nightly',
  type: 'exec',
  payload: { argv: ['sh', '-c', './report | mail'] },
  cron_expr: '30 2 * * *',
  every: null,
  at: null,
  timezone: 'Europe/Paris',
  priority: 5,
  no_retry_exit: [2, 64],
  owner: 'reports',
  tags: { team: 'mail', note: 'a=b' },
};

test('a task comes out of its form as it went in', () => {
  const form = formOf(TASK);
  assert.equal(form.command, './report | mail');
  const { name: _, every: __, at: ___, ...spec } = TASK;
  assert.deepEqual(specOf(form), spec);
  assert.deepEqual(words({ tags: { a: '1' } }, 'x'), ['task', 'update', 'x', '--tag', 'a=1']);
});

test('an edit names what was changed, and null what goes back to its default', () => {
  const before = formOf(TASK);
  assert.deepEqual(changes(before, before), {});
  assert.deepEqual(changes(before, { ...before, cron_expr: '0 4 * * *', priority: '' }), {
    cron_expr: '0 4 * * *',
    priority: null,
  });
  const { cron_expr: _, timezone: __, ...periodic } = { ...before, every: '1h' };
  assert.deepEqual(changes(before, periodic), { every: '1h', timezone: null });
});

test('a form is a command and a file too', () => {
  const spec = { id: 'a', type: 'exec', cron_expr: '30 2 * * *', payload: { argv: ['date'] } };
  assert.deepEqual(words(spec), ['submit', '--id', 'a', '--cron', '30 2 * * *', '--', 'date']);
  assert.deepEqual(words({ every: '1h' }, 'a'), ['task', 'update', 'a', '--every', '1h']);
  assert.equal(yaml(spec), 'id: a\ntype: exec\ncron_expr: 30 2 * * *\npayload: {"argv":["date"]}\n');
  assert.equal(yaml({ name: 'yes', id: '1: x' }), 'name: "yes"\nid: "1: x"\n');
});

test('work on many tasks goes on under one key, and its numbers are added up', async (t) => {
  const answers = [
    { done: 3, refused: 1, left: 0, next_page_token: 'on' },
    { done: 2, refused: 0, left: 1, next_page_token: '' },
  ];
  const fetched = t.mock.method(globalThis, 'fetch', async () => Response.json(answers.shift()));
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const said = { textContent: '' };
  Object.assign(document, { querySelector: () => said });
  const act = many('cancel', { all: true }, { count: 7, as_of: '2026-03-17T01:30:00Z' }, []);
  await perform({ ...act, atOnce: true }, null);
  const sent = fetched.mock.calls.map((call) => /** @type {any} */ (call.arguments[1]));
  assert.equal(sent[0].headers['idempotency-key'], sent[1].headers['idempotency-key']);
  const body = JSON.parse(sent[0].body);
  assert.deepEqual(JSON.parse(sent[1].body), { ...body, page_token: 'on' });
  assert.match(said.textContent, /^5 tasks cancelled, 1 rejected, 1 /);
});

test('rows keep their place, and new ones wait', () => {
  const at = { ui: {}, draw: () => {} };
  const look = (/** @type {string[]} */ rows) => steady(/** @type {any} */ (at), 'rows', rows, (row) => row);
  assert.deepEqual(look(['b', 'a']).rows, ['b', 'a']);
  const later = look(['d', 'c', 'b', 'a']);
  assert.deepEqual([later.rows, later.newer], [['b', 'a'], 2]);
  later.take();
  assert.deepEqual(look(['d', 'c', 'b']).rows, ['d', 'c', 'b']);
});

test('clocks agree with those of Intl, through a year and its changes', () => {
  for (const timeZone of ['America/St_Johns', 'Australia/Lord_Howe', 'Europe/London']) {
    const theirs = new Intl.DateTimeFormat('en-GB', { timeZone, timeStyle: 'medium' });
    for (let ms = Date.UTC(2026, 0); ms < Date.UTC(2027, 0); ms += 5 * HOUR + 61_000) {
      assert.equal(clock(ms, timeZone, true), theirs.format(ms));
    }
  }
});

test('a slow answer keeps back neither the others nor the questions that rest on them', async (context) => {
  const events = { addEventListener() {}, removeEventListener() {} };
  for (const target of [globalThis, document]) Object.assign(target, events);
  const { Poll } = await import(`${WEB}/poll.js`);
  let release;
  const slow = new Promise((done) => (release = done));
  context.mock.method(globalThis, 'fetch', async (path) => Response.json(path === '/slow' ? await slow : {}));
  const heard = [];
  const poll = new Poll(
    ({ got }) => ({ main: '/main', slow: '/slow', next: got.main && '/next' }),
    () => undefined,
    async ({ got }, whole) => {
      heard.push(whole ? 'whole' : Object.keys(got).join(' '));
      if (got.next) release({});
    },
  );
  await poll.ask();
  poll.stop();
  assert.deepEqual([...new Set(heard)], ['main', 'main next', 'main next slow', 'whole']);
});

test('a copy of a task keeps its steps, labels and notifications', () => {
  const spec = {
    type: 'steps',
    steps: [{ name: 'a', type: 'x', payload: {}, max_retries: 0 }],
    deadline: '1h',
    slots: 2,
    broadcast: true,
    after_task: ['a', 'b'],
    require: { role: 'web', gpu: 'yes' },
    notify: { failure: 'https://a/?to=1,cc=2', late: 'https://b' },
  };
  assert.deepEqual(specOf(formOf({ ...spec, prefer: {}, retain: null })), spec);
  assert.deepEqual(specOf(formOf({ payload: [1, 2] })), { payload: [1, 2] });
});

test('of a thousand steps each has a place of its own, behind those before it', async () => {
  const { layout } = await import(`${WEB}/graph.js`);
  const steps = Array.from({ length: 1000 }, (_, i) => ({
    name: `s${i}`,
    after: i ? [`s${i >> 1}`, `s${i >> 3}`] : [],
  }));
  const places = layout(steps);
  assert.equal(new Set(Object.values(places).map(({ x, y }) => `${x} ${y}`)).size, 1000);
  assert.ok(steps.every(({ name, after }) => after.every((other) => places[other].x < places[name].x)));
});
