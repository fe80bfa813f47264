// Finds the objects that a handler can still refer to in a later attempt, such as a subprocess in a module's variable.
//
// The garbage collector cannot tell this, because Node.js itself refers to every running subprocess and thread.
// The search therefore follows the handler's variables, which an inspector session inside this process can read.
// That session opens no port. The search avoids getters, iterators and proxies, which are the application's code.
import childProcess from 'node:child_process';
import events from 'node:events';
import fs from 'node:fs';
import type { Session } from 'node:inspector';
import { createRequire } from 'node:module';
import { Socket } from 'node:net';
import stream from 'node:stream';
import timers from 'node:timers/promises';
import { promisify, types } from 'node:util';
import { runInThisContext } from 'node:vm';
import threads from 'node:worker_threads';
import { sourceOf } from '../classes.js';
import { nextTurn, performance } from '../timers.js';

/** The search blocks the event loop. These limits keep that to a fraction of a second. */
const MILLISECONDS_MAX = 400;
const INSPECTIONS_MAX = 300;
const OBJECTS_MAX = 50_000;
const PARTS_MAX = 1_000;
const TEXT_MAX = 1 << 20;
/** The longest chain of functions. Longer ones lead to the lists that libraries keep of all their subprocesses. */
const CALLS_MAX = 5;
/** An object with more properties counts as a library, of which only the named functions are followed. */
const TABLE_MAX = 32;
/** The search ends at these objects, whose parts lead only into Node.js. */
const LEAVES = [childProcess.ChildProcess, threads.Worker, Socket].map((it) => it.prototype);
/** The inspector shows neither the `this` of an arrow function nor a module that a function loads. */
const HIDDEN = /\bthis\b|\b(import|require)\(/;
const WORD = /[\p{ID_Continue}$]+/gu;

/** Objects whose references do not count, such as the worker's own records. */
export const opaque = new WeakSet<object>();

export interface References {
  found: Set<unknown>;
  /** True if the handler refers to state that the search cannot see. */
  isPartial: boolean;
}

const pending = new Map<unknown, Promise<References>>();

/** Searches from a handler and its middleware. Attempts that are stopped together share one search. */
export function referencesOf(roots: readonly object[]): Promise<References> {
  const start = () => (pending.delete(roots[0]), search(roots));
  if (!pending.has(roots[0])) pending.set(roots[0], nextTurn().then(start));
  return pending.get(roots[0])!;
}

function search(roots: readonly object[]): References {
  const modules = [childProcess, events, fs, stream, threads, timers];
  const builtIn = modules.flatMap((it) => [it, ...propertiesOf(it).map(([, value]) => value)]);
  const globals = propertiesOf(globalThis)
    .map(([, it]) => it)
    .filter((it) => typeof it === 'function');
  const found = new Set<unknown>([globalThis, process, console, promisify, ...builtIn, ...globals]);
  // The parts of an object wait longer the more of them it has, so that a library cannot use up the limits.
  const queues = [roots.map((value) => ({ value, calls: 0, words: new Set<string>() }))];
  let isPartial = roots.some((it) => typeof it === 'function' && HIDDEN.test(sourceOf(it)));
  let inspector: Inspector | undefined;
  try {
    inspector = new Inspector();
    inspector.open();
    const isLate = timeLimit();
    for (const [rank, queue = []] of queues.entries()) {
      for (const { value, ...caller } of queue) {
        if (isLate()) return { found, isPartial: true };
        if (ArrayBuffer.isView(value) || types.isStringObject(value) || opaque.has(value)) continue;
        const { calls, words } =
          typeof value === 'function'
            ? { calls: caller.calls + 1, words: new Set(sourceOf(value).match(WORD)) }
            : caller;
        if (calls > CALLS_MAX || found.size >= OBJECTS_MAX) continue;
        const parts = partsOf(value, words, inspector).filter((it) => Object(it) === it && !found.has(it));
        for (const part of new Set(parts as object[])) {
          found.add(part);
          (queues[rank + Math.ceil(Math.log2(parts.length))] ??= []).push({ value: part, calls, words });
        }
      }
    }
  } catch {
    // This runtime has no inspector, or its permissions forbid one.
    isPartial = true;
  } finally {
    inspector?.close();
  }
  return { found, isPartial };
}

/** Time in which this process does not run is not counted, so a busy machine finds the same objects. */
function timeLimit(): () => boolean {
  const [end, usage] = [performance.now() + MILLISECONDS_MAX, process.cpuUsage()];
  return () => performance.now() > end && process.cpuUsage(usage).user > MILLISECONDS_MAX * 1_000;
}

/** The values that code with these identifiers can get from `value`. */
function partsOf(value: object, words: Set<string>, inspector: Inspector): unknown[] {
  const chain = chainOf(value);
  if (chain.some(types.isProxy) || LEAVES.some((it) => chain.includes(it))) return [];
  if (Array.isArray(value))
    return Array.from({ length: Math.min(value.length, PARTS_MAX) }, (_, at) => propertyOf(value, at));
  if (types.isMap(value) || types.isSet(value)) {
    const { prototype } = types.isMap(value) ? Map : Set;
    if (Reflect.get(prototype, 'size', value) > PARTS_MAX) return [];
    return [...Reflect.apply(prototype.entries, value, [])].flat();
  }
  // A leftover timer or listener does not make a subprocess available to other tasks.
  if (Object.hasOwn(value, '_onTimeout')) return [];
  const properties = propertiesOf(value).filter(([key]) => key !== '_events');
  // The source of a prototype's class includes all of its methods.
  const isCalled = (key: string) =>
    Object.hasOwn(value, 'constructor')
      ? key === 'constructor'
      : properties.length <= TABLE_MAX || words.has(key);
  const parts = properties
    .filter(([key, part]) => typeof part !== 'function' || isCalled(key))
    .map(([, part]) => part);
  if (typeof value === 'object' && chain.length <= 2) return parts;
  const shown = [value, ...properties.map(([, part]) => part)];
  if (!hasSlots(value) || properties.length >= PARTS_MAX || !shown.every(isDescribable))
    return [...parts, chain[1]];
  const { '[[Scopes]]': scopes, ...slots } = inspector.slotsOf(value);
  for (const { object } of Array.from((scopes ?? []) as { object: object }[])) {
    for (const word of words) parts.push(propertyOf(object, word));
  }
  return [...parts, ...Object.values(slots)];
}

/** An object and its prototypes, up to the first proxy. */
function chainOf(value: object): object[] {
  const chain = [];
  for (let at = value; at; at = types.isProxy(at) ? null : Object.getPrototypeOf(at)) chain.push(at);
  return chain;
}

/** Whether an object may have parts that only the inspector shows. */
function hasSlots(value: object): boolean {
  if (typeof value === 'function' || types.isPromise(value) || types.isWeakMap(value)) return true;
  const classes = chainOf(value).map((it) => propertyOf(it, 'constructor'));
  return classes.some((it) => typeof it === 'function' && sourceOf(it).includes('.#'));
}

/** The inspector describes each property that it shows. For that it copies texts, and calls some getters. */
function isDescribable(value: unknown): boolean {
  if (typeof value === 'string') return value.length <= TEXT_MAX;
  if (typeof value !== 'object' || value === null || types.isProxy(value)) return true;
  const keys = types.isNativeError(value) ? ['name', 'message'] : ['splice'];
  return !chainOf(value).some(
    (it) => types.isProxy(it) || keys.some((key) => Object.getOwnPropertyDescriptor(it, key)?.get),
  );
}

function propertiesOf(value: object): [key: string, part: unknown][] {
  const keys = Object.getOwnPropertyNames(value).slice(0, PARTS_MAX);
  return keys.map((key) => [key, propertyOf(value, key)]);
}

/** For a getter, it returns the function. */
function propertyOf(value: object, key: string | number): unknown {
  // Reading an error's stack calls `Error.prepareStackTrace`.
  if (types.isProxy(value) || (key === 'stack' && types.isNativeError(value))) return undefined;
  try {
    const property = Object.getOwnPropertyDescriptor(value, key);
    return property?.value ?? property?.get;
  } catch {
    // The variable is not initialized yet.
    return undefined;
  }
}

/** Reads the parts of an object that reflection hides: scopes, private fields and the result of a promise. */
class Inspector {
  // A bundler may move a plain `require` to the start, where it throws if Node.js has no inspector.
  readonly #session: Session = new (createRequire(process.execPath)('node:inspector').Session)();
  /** Carries values between this code and the session. */
  readonly #box: { value?: unknown } = {};
  #boxId = '';
  #inspections = 0;

  open(): void {
    this.#session.connect();
    // Under Jest, `globalThis` is not the global object that the session sees.
    const global = runInThisContext('globalThis');
    global.dtaskBox = this.#box;
    this.#boxId = this.#post('evaluate', { expression: 'dtaskBox' }).result.objectId;
    delete global.dtaskBox;
  }

  slotsOf(value: object): Record<string, unknown> {
    if (++this.#inspections > INSPECTIONS_MAX) return {};
    this.#box.value = value;
    const { objectId } = this.#call('function () { return this.value }').result;
    const shown = this.#post('getProperties', { objectId, ownProperties: true });
    const slots = [...(shown.internalProperties ?? []), ...(shown.privateProperties ?? [])].filter(
      (it) => it.value?.objectId,
    );
    const ids = slots.map((it) => ({ objectId: it.value.objectId }));
    this.#call('function (...values) { this.value = values }', ids);
    return Object.fromEntries(slots.map(({ name }, at) => [name, (this.#box.value as unknown[])[at]]));
  }

  close(): void {
    this.#session.disconnect();
  }

  #call(functionDeclaration: string, values: object[] = []): any {
    return this.#post('callFunctionOn', { objectId: this.#boxId, functionDeclaration, arguments: values });
  }

  /** A session on the same thread responds before `post` returns. */
  #post(method: string, parameters: object): any {
    let response: unknown;
    this.#session.post(`Runtime.${method}`, parameters, (_, result) => (response = result));
    return response;
  }
}
