// OpenTelemetry spans for submits and attempts, following the semantic conventions for messaging.
import { inspect } from 'node:util';
import {
  ROOT_CONTEXT,
  SpanKind,
  SpanStatusCode,
  context as contexts,
  createTraceState,
  isSpanContextValid,
  trace,
  type Attributes,
  type Span,
  type SpanContext,
  type TracerProvider,
} from '@opentelemetry/api';
import { isInstance } from './classes.js';
import { Again, DTaskError } from './errors.js';
import type { Middleware } from './middleware.js';
import { checkOptions } from './options.js';
import type { TraceContext } from './task-fields.js';

const TRACEPARENT = /^[\da-f]{2}-([\da-f]{32})-([\da-f]{16})-([\da-f]{2})/;
/** The scheduler refuses a longer `tracestate`. */
const TRACESTATE_MAX = 512;

export interface TracingOptions {
  /** Default: the global provider. */
  tracerProvider?: TracerProvider;
}

/**
 * Middleware that creates a producer span for each submit and a consumer span for each attempt. Register it
 * with `use(tracing())` in clients and workers. A `traceparent` that you pass to a submit is stored as it is,
 * and the producer span links to it.
 */
export function tracing(given: TracingOptions = {}): Middleware {
  checkOptions('tracing', given, { tracerProvider: true });
  const tracer = (given.tracerProvider ?? trace).getTracer('dtask');
  return {
    submit(submission, next) {
      const { type, queue, id, isBatch, inputs, options } = submission;
      const given = extract(options);
      const attributes = {
        ...common('send', queue, type),
        ...(isBatch ? { 'messaging.batch.message_count': inputs.length } : { 'messaging.message.id': id }),
      };
      const links = given ? [{ context: given }] : [];
      return tracer.startActiveSpan(`send ${queue}`, { kind: SpanKind.PRODUCER, attributes, links }, (span) =>
        recorded(span, async () => {
          if (!options.traceparent) Object.assign(options, inject(span.spanContext()));
          const result = await next();
          const refused = Array.isArray(result) && result.find((it) => it instanceof DTaskError);
          if (refused) fail(span, refused);
          // A deduplicated submit returns the id of the earlier task.
          if (!Array.isArray(result)) span.setAttribute('messaging.message.id', result.id);
          return result;
        }),
      );
    },

    execute(context, next) {
      const stored = extract(context);
      const parent = stored ? trace.setSpanContext(ROOT_CONTEXT, stored) : ROOT_CONTEXT;
      const attributes = {
        ...common('process', context.queue, context.type),
        'messaging.message.id': context.taskId,
        'dtask.run': context.run,
        'dtask.attempt': context.attempt,
      };
      const span = tracer.startSpan(
        `process ${context.queue}`,
        { kind: SpanKind.CONSUMER, attributes },
        parent,
      );
      return contexts.with(trace.setSpan(parent, span), () =>
        recorded(span, async () => {
          const result = await next();
          // A stopped attempt does not succeed, even if its handler returns a value.
          if (context.signal.aborted) fail(span, context.signal.reason);
          return result;
        }),
      );
    },
  };
}

function common(operation: 'send' | 'process', queue: string, type: string): Attributes {
  return {
    'messaging.system': 'dtask',
    'messaging.operation.type': operation,
    'messaging.operation.name': operation,
    'messaging.destination.name': queue,
    'dtask.task.type': type,
  };
}

/** Ends `span` when `work` has ended. */
async function recorded<Result>(span: Span, work: () => Promise<Result>): Promise<Result> {
  try {
    return await work();
  } catch (error) {
    if (!(error instanceof Again)) fail(span, error);
    throw error;
  } finally {
    span.end();
  }
}

function fail(span: Span, error: unknown): void {
  const isError = isInstance(error, Error);
  const message = isError ? error.message : typeof error === 'string' ? error : inspect(error);
  span.setAttribute('error.type', isError ? typeOf(error) : '_OTHER');
  span.recordException(isError ? error : message);
  span.setStatus({ code: SpanStatusCode.ERROR, message });
}

function typeOf(error: Error): string {
  if (error instanceof DTaskError) return error.reason;
  return (error.name === 'Error' && error.constructor.name) || error.name;
}

// A task stores W3C trace context, whichever propagator the application uses for its own requests.

function inject(span: SpanContext): TraceContext {
  if (!isSpanContextValid(span)) return {};
  const flags = (span.traceFlags & 0xff).toString(16).padStart(2, '0');
  const entries = span.traceState?.serialize().split(',') ?? [];
  while (entries.join().length > TRACESTATE_MAX) entries.pop();
  return {
    traceparent: `00-${span.traceId}-${span.spanId}-${flags}`.toLowerCase(),
    tracestate: entries.join(),
  };
}

function extract({ traceparent, tracestate }: TraceContext): SpanContext | undefined {
  const [, traceId, spanId, flags] = TRACEPARENT.exec(traceparent ?? '') ?? [];
  if (!traceId || !spanId || !flags) return undefined;
  const state = tracestate ? { traceState: createTraceState(tracestate) } : {};
  return { traceId, spanId, traceFlags: parseInt(flags, 16), isRemote: true, ...state };
}
