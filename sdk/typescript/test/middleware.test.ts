// Middleware, and the OpenTelemetry integration with the real OpenTelemetry SDK.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { ROOT_CONTEXT, SpanKind, SpanStatusCode, context, createTraceState, trace } from '@opentelemetry/api';
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from '@opentelemetry/sdk-trace-node';
import { Again, Client, Fail, steps, task, use, type Middleware } from 'dtask';
import { tracing } from 'dtask/opentelemetry';
import { attempt, startScheduler } from 'dtask/testing';

const PARENT = '00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01';

const exporter = new InMemorySpanExporter();
new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
const tracer = trace.getTracer('test');
const spans = (name: string) => exporter.getFinishedSpans().filter((it) => it.name === name);

const show = task(
  'show',
  (_: void, { type, queue, tags, traceparent, tracestate }) => ({
    type,
    queue,
    tags,
    traceparent,
    tracestate,
  }),
  { tags: { team: 'shop' } },
);
const refuse = task('refuse', () => {
  throw new Fail('no');
});
const third = task(
  'third',
  async (_: void, { saved = 0, save }) => {
    save(Number(saved) + 1);
    if (saved === 0) throw new Again(0);
    if (saved === 1) throw new RangeError('too early');
    await Promise.resolve();
    tracer.startSpan('inside').end();
  },
  { queue: 'mail', backoff: { base: '10ms' } },
);

const calls: string[] = [];
function recording(name: string): Middleware {
  const around = async <Result>(what: string, next: () => Promise<Result>) => {
    calls.push(`${name} ${what}`);
    try {
      return await next();
    } catch (error) {
      calls.push(`${name} saw ${(error as Error).name}`);
      throw error;
    }
  };
  return {
    submit: ({ type, queue, id }, next) => around(`submits ${type} ${queue} ${id}`, next),
    execute: ({ type }, next) => around(`runs ${type}`, next),
  };
}

const scheduler = await startScheduler({ tasks: [show, refuse, third], middleware: [recording('worker')] });
const client = new Client(scheduler);
after(() => scheduler.stop());

test('a handler sees the tags, queue and trace context of its task', async () => {
  const options = { queue: 'q', traceparent: PARENT, tracestate: 'a=1' };
  const expected = { type: 'show', tags: { team: 'shop' }, ...options };
  assert.deepEqual(await (await client.submit(show, undefined, options)).result(), expected);
  assert.deepEqual((await attempt(show, undefined, options)).output, expected);
  await assert.rejects(client.submit(show, undefined, { traceparent: 'x' }), { reason: 'FIELD_INVALID' });
});

test('the first middleware is the outermost, and each sees errors', async (t) => {
  t.after(use(recording('global')));
  const own = new Client({ ...scheduler, middleware: [recording('one'), recording('two')] });
  calls.length = 0;
  await assert.rejects((await own.submit(refuse, undefined, { id: 'r' })).result(), /no/);
  const submits = ['global', 'one', 'two'].map((name) => `${name} submits refuse default r`);
  const runs = ['global runs refuse', 'worker runs refuse', 'worker saw Fail', 'global saw Fail'];
  assert.deepEqual(calls, [...submits, ...runs]);
  await assert.rejects(own.submit(show, undefined, { id: 'r' }), { reason: 'ID_CONFLICT' });
  assert.equal(calls.at(-1), 'global saw DTaskError');
});

test('submit middleware changes the options of tasks, batches and workflows, but no defaults', async () => {
  const ids: unknown[] = [];
  const tenant: Middleware = {
    submit({ id, options }, next) {
      ids.push(id);
      options.tags['tenant'] = 'acme';
      options.queue = 'acme';
      return next();
    },
  };
  const own = new Client({ ...scheduler, middleware: [tenant] });
  const single = await own.submit(show, undefined);
  const [batched] = await own.submitMany(show, [undefined]);
  const workflow = await own.submit(steps().add('only', 'show', undefined), undefined, show.policies);
  assert.deepEqual(ids, [single.id, undefined, workflow.id]);
  for (const each of [single, batched, workflow]) {
    assert.ok(each && !(each instanceof Error));
    const { queue, tags } = await each.lastResult<{ queue: string; tags: object }>();
    assert.deepEqual([queue, tags], ['acme', { team: 'shop', tenant: 'acme' }]);
  }
  assert.deepEqual(show.policies, { tags: { team: 'shop' } });
});

test('execution middleware can replace an outcome, also in the testing kit', async () => {
  const middleware: Middleware[] = [{ execute: (_, next) => next().catch(() => 'rescued') }];
  assert.equal((await attempt(refuse, undefined, { middleware })).output, 'rescued');
});

test('mistakes in middleware are named', async () => {
  assert.throws(() => use((() => {}) as never), /must be an object with a `submit` method/);
  const own = new Client({ ...scheduler, middleware: [{ submit: async () => undefined as never }] });
  await assert.rejects(own.submit(show, undefined), /return the result of next/);
});

test('each attempt has a consumer span below the producer span', async (t) => {
  t.after(use(tracing()));
  const request = tracer.startSpan('request');
  const accepted = await context.with(trace.setSpan(ROOT_CONTEXT, request), () =>
    client.submit(third, undefined),
  );
  await accepted.result();

  const [producer] = spans('send mail');
  const common = {
    'messaging.system': 'dtask',
    'messaging.destination.name': 'mail',
    'messaging.message.id': accepted.id,
    'dtask.task.type': 'third',
  };
  const operation = (name: string) => ({
    'messaging.operation.type': name,
    'messaging.operation.name': name,
  });
  assert.deepEqual(producer?.attributes, { ...common, ...operation('send') });
  assert.equal(producer.kind, SpanKind.PRODUCER);
  assert.equal(producer.parentSpanContext?.spanId, request.spanContext().spanId);

  const consumers = spans('process mail');
  assert.deepEqual(
    consumers.map(({ status, attributes, events }) => [status.code, attributes['error.type'], events.length]),
    [
      [SpanStatusCode.UNSET, undefined, 0],
      [SpanStatusCode.ERROR, 'RangeError', 1],
      [SpanStatusCode.UNSET, undefined, 0],
    ],
  );
  assert.deepEqual(consumers[0]?.attributes, {
    ...common,
    ...operation('process'),
    'dtask.run': 1,
    'dtask.attempt': 1,
  });
  for (const consumer of consumers) {
    assert.equal(consumer.kind, SpanKind.CONSUMER);
    assert.equal(consumer.spanContext().traceId, request.spanContext().traceId);
    assert.equal(consumer.parentSpanContext?.spanId, producer.spanContext().spanId);
  }
  assert.equal(spans('inside')[0]?.parentSpanContext?.spanId, consumers[2]?.spanContext().spanId);
});

test('a batch has one producer span, and a refused submit is an error', async (t) => {
  t.after(use(tracing()));
  await client.submitMany('other', [1, 2, 3], { queue: 'batch' });
  assert.equal(spans('send batch')[0]?.attributes['messaging.batch.message_count'], 3);
  await assert.rejects(client.submit('other', 1, { queue: 'refused', priority: 99 }));
  assert.equal(spans('send refused')[0]?.attributes['error.type'], 'FIELD_INVALID');
});

test('a given traceparent is stored, and a long tracestate loses whole entries', async (t) => {
  t.after(use(tracing()));
  const given = await client.submit(show, undefined, { queue: 'given', traceparent: PARENT });
  assert.equal((await given.result()).traceparent, PARENT);
  const traceId = PARENT.slice(3, 35);
  assert.equal(spans('send given')[0]?.links[0]?.context.traceId, traceId);

  const value = 'v'.repeat(200);
  const traceState = createTraceState().set('c', value).set('b', value).set('a', value);
  const remote = trace.setSpanContext(ROOT_CONTEXT, {
    traceId,
    spanId: '1'.repeat(16),
    traceFlags: 1,
    traceState,
  });
  const long = await context.with(remote, () => client.submit(show, undefined));
  assert.equal((await long.result()).tracestate, `a=${value},b=${value}`);
});
