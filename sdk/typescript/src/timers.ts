// Node's timers, read once, so that the fake timers of an application's test do not replace them.
import timers from 'node:timers';
import promises from 'node:timers/promises';

export const { clearTimeout, setImmediate, setTimeout } = timers;
export const { setImmediate: nextTurn, setTimeout: sleep } = promises;
