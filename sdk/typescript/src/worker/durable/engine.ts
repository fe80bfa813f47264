// The parts of a replay that the implementation of each call uses.
import type { Runnable } from '../../task.js';
import type { Scope } from '../scope.js';
import type { Calls } from './calls.js';
import type { Halts } from './halts.js';
import type { Reader } from './reader.js';
import type { Writer } from './writer.js';

export interface Engine {
  readonly task: Runnable;
  readonly scope: Scope;
  readonly calls: Calls;
  readonly halts: Halts;
  readonly reader: Reader;
  readonly writer: Writer;
  /** The number of bodies that were declared before the attempt began. */
  readonly declaredBefore: number;
}
