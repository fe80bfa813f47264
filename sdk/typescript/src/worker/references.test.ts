// The search for shared subprocesses reads an application's objects without running its code.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { test } from 'node:test';
import { promisify } from 'node:util';
import { referencesOf } from './references.js';

test('the search calls no getter, iterator, constructor or trap', async () => {
  const called: string[] = [];
  const spy = <Target extends object>(target: Target, ...keys: PropertyKey[]): Target => {
    for (const key of keys) Object.defineProperty(target, key, { get: () => void called.push(String(key)) });
    return target;
  };
  const proxy = new Proxy({}, spy({}, 'get', 'getPrototypeOf', 'ownKeys', 'getOwnPropertyDescriptor'));
  class Holder {
    #uses = 0;
    constructor(readonly part: unknown) {
      this.#uses += 1;
    }
    get uses(): number {
      return this.#uses;
    }
  }
  const helper = {};
  const odd = [
    proxy,
    Object.create(proxy),
    spy([], 0, 'constructor'),
    spy({}, 'splice', 'length', 'then', Symbol.toStringTag),
    spy(new Error(), 'name', 'message', 'stack'),
    spy(new Set(), 'size', Symbol.iterator),
    spy(new Map([[1, helper]]), 'size', Symbol.iterator),
  ];
  const holders = odd.map((it) => new Holder(it));
  called.length = 0;
  const { found } = await referencesOf([() => holders]);
  assert.deepEqual(called, []);
  assert.ok(found.has(helper));
});

test('the search gives up on data that takes too long', async () => {
  const row = `{${Array.from({ length: 30_000 }, (_, at) => `a${at}`).join()}}`;
  const make = new Function(`return () => ${JSON.stringify(row)}`);
  const table = Array.from({ length: 100 }, () => Array.from({ length: 100 }, () => make()));
  assert.equal((await referencesOf([() => table])).isPartial, true);
});

test('without an inspector, the search is partial', async () => {
  const program = `const { prototype } = require('node:module');
    const load = prototype.require;
    prototype.require = function (name) {
      if (name.includes('inspector')) throw new Error('Inspector is not available');
      return load.call(this, name);
    };
    require('./references.js').referencesOf([() => {}]).then((it) => console.log(String(it.isPartial)));`;
  const { stdout } = await promisify(execFile)(process.execPath, ['-e', program], { cwd: __dirname });
  assert.equal(stdout, 'true\n');
});
