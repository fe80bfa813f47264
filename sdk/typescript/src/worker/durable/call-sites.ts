// Reads from a function's source which of its calls could stand for several items. A list that has shrunk from
// 2 items to 1 leaves no second call, so only the source shows the loop.
//
//     for (const row of rows) {
//       await flow.step('pay', () => pay(row));          // looped: the name is the same for each row
//       await flow.step(`mail ${row}`, () => mail(row)); // distinct: the name contains the row
//       await flow.step(`log ${n++}`, () => log(row));   // neither: the name is only a position
//     }
//     await flow.step('close', close);                   // distinct: it is outside all loops

import type { AnyNode, CallExpression, MemberExpression } from 'acorn';
import { children, isFunction, nameOf, outermostFunction, parse } from './syntax.js';
import { isFixedIn, Variables } from './variables.js';

const CALLS = new Set(['step', 'call', 'start', 'undo', 'first', 'loop']);

/** The properties that usually identify a row, unlike `currency` or `customerId`. */
const ID = /^(_?id|uuid|key|name|number|path|url)$/;
/** The number in the first of several counted names, such as `pay-0` or `page 001`. */
const FIRST_POSITION = /(?<!\d)0*[01](?!\d)\D*$/;

/** The parts of each loop statement that run in every iteration. */
const REPEATED: Partial<Record<AnyNode['type'], string[]>> = {
  ForStatement: ['test', 'update', 'body'],
  ForInStatement: ['body'],
  ForOfStatement: ['body'],
  WhileStatement: ['test', 'body'],
  DoWhileStatement: ['test', 'body'],
};

/** The position of an expression in the function. */
interface Place {
  /** The enclosing loop statements. Each nested function counts as one, because any code could call it again. */
  loops: AnyNode[];
  isInStatement: boolean;
  /** It is in the body of a `loop`. */
  isInIteration: boolean;
  /** For each variable that identifies an item, the loops whose item that is. */
  items: Map<string, AnyNode[]>;
}

const outermost = (isInIteration: boolean): Place => ({
  loops: [],
  isInStatement: false,
  isInIteration,
  items: new Map(),
});

/** What the source shows about the calls with one name or body. */
type Site = 'single' | 'named after its item' | 'unknown';

const found = new WeakMap<object, CallSites>();

export class CallSites {
  /** The constant names of the calls inside loop statements. */
  readonly looped = new Set<string>();
  /** The constant names of the steps whose `input` is the same for each item of a list. */
  readonly withFixedInput = new Set<string>();
  /** The steps and loops with a constant name. */
  readonly #byName = new Map<string, Site>();
  /** The others, by the source of their body. */
  readonly #byBody = new Map<string, Site>();
  /** By the source of a body, a variable of the function that it changes. */
  readonly #changed = new Map<string, string>();
  #variables = new Variables();
  #text = '';

  /** It does not look into the functions that `code` calls. */
  static of(code: object): CallSites {
    let sites = found.get(code);
    if (sites) return sites;
    found.set(code, (sites = new CallSites()));
    const parsed = parse(Function.prototype.toString.call(code));
    if (!parsed) return sites;
    sites.#text = parsed.text;
    try {
      const own = outermostFunction(parsed.tree);
      sites.#variables = new Variables(parsed.tree);
      if (own) sites.#visit(own.body, outermost(false));
    } catch {
      // A chain of thousands of terms overflows the stack. No call then counts as distinct.
      found.set(code, (sites = new CallSites()));
    }
    return sites;
  }

  /** Makes a wrapper count as the function that it calls. */
  static share(code: object, wrapper: object): void {
    found.set(wrapper, CallSites.of(code));
  }

  /** Whether the source shows that this step or loop cannot meet the entry of another item. */
  isDistinct(name: string, body: unknown): boolean {
    const source = typeof body === 'function' ? Function.prototype.toString.call(body) : '';
    // A body can also be passed by its name.
    const site =
      this.#byName.get(name) ??
      this.#byBody.get(source) ??
      (source && this.#byBody.get((body as Function).name));
    // The items of a list may be positions themselves, as in `rows.keys()`.
    return site === 'single' || (site === 'named after its item' && !FIRST_POSITION.test(name));
  }

  /** A variable of the function that the body of a step or a loop changes. */
  changedBy(body: unknown): string | undefined {
    if (this.#changed.size === 0 || typeof body !== 'function') return undefined;
    return this.#changed.get(Function.prototype.toString.call(body));
  }

  #visit(node: AnyNode, place: Place): void {
    if (node.type === 'VariableDeclarator') {
      const loops = node.init ? loopsOf(node.init, place) : [];
      for (const name of idVariables(node.id)) place.items.set(name, loops);
    }
    const ownScope = node.type === 'CallExpression' ? this.#addCall(node, place) : undefined;
    const inner = isFunction(node) || REPEATED[node.type] ? inside(node, place) : place;
    for (const [part, child] of children(node)) {
      if (child === ownScope && isFunction(child)) this.#visit(child.body, outermost(true));
      else this.#visit(child, REPEATED[node.type]?.includes(part) === false ? place : inner);
    }
  }

  /** Returns the body of a `loop`, in which each iteration has its own names. */
  #addCall({ callee, arguments: [name, second, third] }: CallExpression, place: Place): AnyNode | undefined {
    const method = callee.type === 'MemberExpression' ? callee.property : callee;
    if (method.type !== 'Identifier' || !CALLS.has(method.name) || !name || !second) return undefined;
    const constant = constantOf(name);
    if (constant !== undefined && place.isInStatement) this.looped.add(constant);
    const isLoop = method.name === 'loop';
    const body = isLoop ? third : method.name === 'step' ? second : undefined;
    if (!body) return undefined;
    const input = isLoop ? undefined : inputOf(third);
    if (constant !== undefined && input && place.loops.some((it) => isOverList(it) && isFixedIn(it, input)))
      this.withFixedInput.add(constant);
    const source = this.#text.slice(body.start, body.end);
    const changed = this.#variables.changedIn(body);
    if (changed !== undefined) this.#changed.set(source, changed);
    // A replay compares the initial state of a loop, so that can identify the item too.
    const identified = [name, ...(isLoop ? [second] : [])].flatMap((it) => loopsOf(it, place));
    // The iterations of a loop may take their items from a list that is read outside a step.
    const hasHiddenItem =
      (isLoop && !isFunction(body)) ||
      ((isLoop || place.isInIteration) && this.#variables.isUnrecordedIn(body));
    const isKnown = !hasHiddenItem && place.loops.every((it) => identified.includes(it));
    const site = !isKnown ? 'unknown' : place.loops.length === 0 ? 'single' : 'named after its item';
    const [calls, key] = constant === undefined ? [this.#byBody, source] : [this.#byName, constant];
    calls.set(key, (calls.get(key) ?? site) === site ? site : 'unknown');
    return isLoop ? body : undefined;
  }
}

/** The place of the repeated parts of a loop statement or a nested function. */
function inside(node: AnyNode, outer: Place): Place {
  const items = new Map(outer.items);
  if (node.type === 'ForOfStatement' && node.left.type === 'VariableDeclaration') {
    const pattern = node.left.declarations[0]!.id;
    const method = methodOf(node.right);
    // The `i` in `[i, row] of rows.entries()` or in `i of rows.keys()` is a position.
    const isPair = method === 'entries' && pattern.type === 'ArrayPattern';
    const patterns = isPair ? pattern.elements.slice(1) : method === 'keys' ? [] : [pattern];
    for (const name of patterns.flatMap(idVariables)) items.set(name, [node]);
  }
  return {
    ...outer,
    loops: [...outer.loops, node],
    isInStatement: outer.isInStatement || !isFunction(node),
    items,
  };
}

/** The loops whose item an expression identifies. Any form that is not listed here identifies none. */
function loopsOf(node: AnyNode, place: Place): AnyNode[] {
  const ofAll = (parts: AnyNode[]) => [...new Set(parts.flatMap((it) => loopsOf(it, place)))];
  switch (node.type) {
    case 'Identifier':
      return place.items.get(node.name) ?? [];
    case 'TemplateLiteral':
      return ofAll(node.expressions);
    case 'BinaryExpression':
      return node.operator === '+' ? ofAll([node.left, node.right]) : [];
    case 'ObjectExpression':
      return ofAll(node.properties.flatMap((it) => (it.type === 'Property' ? [it.value] : [])));
    case 'MemberExpression': {
      if (!node.computed) return isId(node.property) ? loopsOf(node.object, place) : [];
      // `rows[i]` is the item of the loop that declares `i`.
      const { property } = node;
      const declares = (it: AnyNode) =>
        it.type === 'ForStatement' &&
        it.init?.type === 'VariableDeclaration' &&
        it.init.declarations.some(({ id }) => nameOf(id) !== undefined && nameOf(id) === nameOf(property));
      return place.loops.filter(declares);
    }
    default:
      return [];
  }
}

/** The variables of a pattern that hold the whole value, an element or an id. */
function idVariables(pattern: AnyNode | null): string[] {
  if (pattern?.type === 'ArrayPattern') return pattern.elements.flatMap(idVariables);
  if (pattern?.type === 'ObjectPattern')
    return pattern.properties.flatMap((it) =>
      it.type === 'Property' && isId(it.key) ? idVariables(it.value) : [],
    );
  return pattern?.type === 'Identifier' ? [pattern.name] : [];
}

/** Whether a loop takes its items from a list that could change, unlike one that polls or counts its tries. */
function isOverList(loop: AnyNode): boolean {
  const hasLength = (node: AnyNode): boolean =>
    nameOf(node) === 'length' || children(node).some(([, it]) => hasLength(it));
  if (loop.type === 'ForStatement') return Boolean(loop.test && hasLength(loop.test));
  return (
    loop.type === 'ForInStatement' ||
    (loop.type === 'ForOfStatement' && loop.right.type !== 'ArrayExpression')
  );
}

/** The `input` of options that are written as an object. */
function inputOf(options: AnyNode | undefined): AnyNode | undefined {
  const properties = options?.type === 'ObjectExpression' ? options.properties : [];
  return properties.flatMap((it) =>
    it.type === 'Property' && nameOf(it.key) === 'input' ? [it.value] : [],
  )[0];
}

function isId(property: AnyNode): boolean {
  return ID.test(nameOf(property) ?? '');
}

/** The name of the method that an expression calls without arguments. */
function methodOf(node: AnyNode): string | undefined {
  const isMethod = node.type === 'CallExpression' && node.callee.type === 'MemberExpression';
  return isMethod && node.arguments.length === 0
    ? nameOf((node.callee as MemberExpression).property)
    : undefined;
}

function constantOf(name: AnyNode): string | undefined {
  if (name.type === 'TemplateLiteral' && name.expressions.length === 0)
    return name.quasis[0]?.value.cooked ?? undefined;
  return name.type === 'Literal' && typeof name.value === 'string' ? name.value : undefined;
}
