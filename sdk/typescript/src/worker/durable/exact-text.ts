// Writes the input of a step or a loop as text for its hash. Two inputs have the same text only if they hold the
// same data. The order of an object's keys does not count, and a property that is `undefined` counts as missing.
import { types } from 'node:util';
import { pathText } from '../../paths.js';

/** A circular reference reaches this depth before it overflows the stack. */
const DEPTH_MAX = 500;

/** Throws a `TypeError` with the path of a part that is not plain data. */
export function exactText(value: unknown, root: string): string {
  const path: PropertyKey[] = [];
  const refuse = (kind: string): never => {
    throw new TypeError(`${pathText(root, path)} is ${kind}`);
  };
  const part = (value: unknown, key: PropertyKey): string => {
    if (path.push(key) > DEPTH_MAX) throw new TypeError(`${root} is circular or nested too deeply`);
    const written = text(value);
    path.pop();
    return written;
  };
  const list = (values: Iterable<unknown>): string => `[${Array.from(values, part).join()}]`;
  const text = (value: unknown): string => {
    if (typeof value === 'string') return JSON.stringify(value);
    if (typeof value === 'bigint') return `${value}n`;
    if (typeof value === 'function' || typeof value === 'symbol') return refuse(`a ${typeof value}`);
    if (typeof value !== 'object' || value === null) return String(value);
    // These tests also accept the classes of another realm, such as the sandbox of Jest.
    const prototype: object | null = Object.getPrototypeOf(value);
    if (Array.isArray(value) && Array.isArray(prototype)) return list(value);
    if (prototype === null || Object.hasOwn(prototype, 'isPrototypeOf')) {
      const keys = Object.keys(value).sort();
      if (Reflect.ownKeys(value).length > keys.length) return refuse('an object with hidden properties');
      let fields = '';
      for (const key of keys) {
        const field = (value as Record<string, unknown>)[key];
        if (field !== undefined) fields += `${JSON.stringify(key)}:${part(field, key)},`;
      }
      return `{${fields}}`;
    }
    const name = prototype.constructor?.name;
    if (name === 'Date' && types.isDate(value)) return `Date(${value.getTime()})`;
    if ((name === 'Set' && types.isSet(value)) || (name === 'Map' && types.isMap(value)))
      return name + list(value);
    if ((name === 'Buffer' || name === 'Uint8Array') && types.isUint8Array(value))
      return `${name}(${Buffer.from(value).toString('base64')})`;
    return refuse(`an instance of ${name || 'a class'}`);
  };
  return text(value);
}
