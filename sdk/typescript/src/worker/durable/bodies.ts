// Reads the arguments of `step` and `loop`, and refuses a body that could get data without a replay comparing it.
import type { Declared } from '../../durable/declared.js';
import { tryTo } from '../../try-to.js';
import { describeThrown } from '../thrown.js';
import type { Engine } from './engine.js';
import { exactText } from './exact-text.js';
import { ofBody } from './fingerprint.js';
import { looksLikeOptions, optionsOf, type Options } from './options.js';

type Body = (...parameters: unknown[]) => unknown;

/** A step or a loop as the function has called it. `name` is its full name. */
interface Request {
  kind: 'step' | 'loop';
  name: string;
  /** The arguments from the body on. */
  given: unknown[];
  initial?: unknown;
}

export interface Accepted {
  body: Body;
  /** It is a closure that is followed directly by its options, and so has no parameter for an input. */
  isBare: boolean;
  input: unknown;
  options: Options;
  fingerprint: number;
  /** Call this after the body. It halts if the body has changed its input, because a replay would lose that. */
  checkUnchanged(): void;
}

const FORMS = {
  step: 'const pay = step((id) => …), and call flow.step(name, pay, id, options)',
  loop: 'const body = loop((state, flow, input) => …), and call flow.loop(name, initial, body, input, options)',
};

/** Once it is full, a late body is refused at once. The attempt after that divergence still accepts an import. */
const RESTARTED_MAX = 10_000;
/** The calls at which a run has been restarted in this process, because their body was declared late. */
const restarted = new Set<string>();

export function accept(engine: Engine, { kind, name, given, initial }: Request): Accepted {
  const { halts } = engine;
  const call = `the ${kind} \`${name}\``;
  const declared = given[0] as Declared<string, Body> | undefined;
  const isDeclared = declared?.declaredAs === kind;
  const body = isDeclared ? declared.body : (given[0] as Body);
  const isBare = !isDeclared && given.length < 3;
  const [input, extra] = isBare ? [undefined, given[1]] : [given[1], given[2]];
  const isExempt = (extra as Options | undefined)?.anyInput === true && typeof body === 'function';
  let options: Options = {};
  if (!isExempt && (!isDeclared || isLate(engine, declared, name))) {
    halts.refuse(
      `the body of ${call} was not declared with ${kind}() outside the durable function, so a replay cannot ` +
        `compare the values that it captures; declare ${FORMS[kind]}, or set the option { anyInput: true }`,
    );
  } else if (extra === undefined && looksLikeOptions(kind, input, body)) {
    halts.refuse(
      `${call} seems to have options in the position of its input; pass undefined before them, ` +
        'or {} after them if they are the input',
    );
  } else {
    options = optionsOf(halts, kind, name, extra);
  }
  const accepted = { body, isBare, input, options, fingerprint: 0, checkUnchanged() {} };
  if (isExempt || !isDeclared) return accepted;
  try {
    const text = exactText(input, 'input');
    accepted.fingerprint = ofBody(kind === 'loop' ? `${exactText(initial, 'initial')};${text}` : text);
    accepted.checkUnchanged = () => {
      if (typeof input !== 'object' || tryTo(() => exactText(input, 'input')) === text) return;
      throw halts.fail(
        `${call} has changed its input, but a replay would lose that change; ` +
          'change a copy instead, and return the new value',
      );
    };
  } catch (error) {
    halts.refuse(
      `a replay cannot compare the input of ${call}: ${describeThrown(error).message}; ` +
        'pass the id or other plain data, and load the object inside a step',
    );
  }
  return accepted;
}

/**
 * Whether the body was declared during this attempt. So is that of a module which the function has just imported.
 * Another attempt tells them apart, because a module is evaluated only once in a process.
 */
function isLate(
  { scope, halts, declaredBefore }: Engine,
  { number }: Declared<string, Body>,
  name: string,
): boolean {
  if (number <= declaredBefore) return false;
  const { taskId, run } = scope.attempt.assignment;
  const key = `${taskId}:${run}:${name}`;
  if (halts.refusals || restarted.has(key) || restarted.size === RESTARTED_MAX) return true;
  restarted.add(key);
  throw halts.interrupt(`the run continues with \`${name}\` in another attempt`, { againAfter: 0 });
}
