// Reads the options of `step` and `loop`, and refuses any that would have no effect.
import { inspect } from 'node:util';
import type { InputOptions } from '../../durable/child.js';
import type { DurableStepOptions } from '../../durable/index.js';
import { checkOptions, type Known } from '../../options.js';
import { millis, optional } from '../../times.js';
import type { Halts } from './halts.js';

/** Durations are in milliseconds. */
export interface Options extends InputOptions {
  retries?: number | undefined;
  retryDelay?: number | undefined;
  timeout?: number | undefined;
}

const KNOWN: { step: Known<DurableStepOptions>; loop: Known<InputOptions> } = {
  step: { retries: true, retryDelay: true, timeout: true, anyInput: true },
  loop: { anyInput: true },
};

export function optionsOf(halts: Halts, kind: keyof typeof KNOWN, name: string, given: unknown): Options {
  if (given === undefined || given === null) return {};
  const call = `the ${kind} \`${name}\``;
  const parse = (): Options => {
    if (kind === 'step' && (given as { input?: unknown }).input !== undefined)
      throw new TypeError(`${call}: input is not an option; call flow.step(name, body, input, options)`);
    checkOptions(call, given, KNOWN[kind]);
    const options: DurableStepOptions = given;
    const { retries, anyInput = false } = options;
    const [retryDelay, timeout] = [optional(millis, options.retryDelay), optional(millis, options.timeout)];
    const expect = (isValid: boolean, option: keyof Options, expected: string) => {
      if (isValid || options[option] === undefined) return;
      throw new TypeError(`${call}: ${option} must be ${expected}, got ${inspect(options[option])}`);
    };
    expect(retries! >= 0 && retries === Math.floor(retries!), 'retries', 'an integer of at least 0');
    expect(retryDelay! >= 0 && retries !== undefined, 'retryDelay', 'a duration that comes with retries');
    expect(timeout! >= 1, 'timeout', 'a duration of at least 1 ms');
    expect(typeof anyInput === 'boolean', 'anyInput', 'true or false');
    return { retries, retryDelay, timeout, anyInput };
  };
  return halts.orRefuse(parse) ?? {};
}

/**
 * Whether an input is an object that the body has no parameter for, or has only the keys of options. A step's old
 * option `input` counts beside another one.
 */
export function looksLikeOptions(kind: keyof typeof KNOWN, input: unknown, body: Function): boolean {
  if (typeof input !== 'object' || input === null || Symbol.iterator in input) return false;
  if (body.length < (kind === 'step' ? 1 : 3)) return true;
  const keys = Object.keys(input).filter((key) => key !== 'input');
  return keys.length > 0 && keys.every((key) => Object.hasOwn(KNOWN[kind], key));
}
