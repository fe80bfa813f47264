// Reads from a function's source which of its calls could stand for several items. A list that has shrunk from
// 2 items to 1 leaves no second call, so only the source shows the loop.
//
//     for (const row of rows) {
//       await flow.step('pay', () => pay(row));          // looped: the name is the same for each row
//       await flow.step(`mail ${row}`, () => mail(row)); // distinct: the name contains the row
//       await flow.step(`log ${n++}`, () => log(row));   // neither: the name is only a position
//     }
//     await flow.step('close', close);                   // distinct: it is outside all loops

import { type AnyNode, type CallExpression, parseExpressionAt } from 'acorn';

const CALLS = new Set(['step', 'call', 'start', 'undo', 'first', 'loop']);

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
  /** For each variable that identifies an item, the loops whose item that is. */
  items: Map<string, AnyNode[]>;
}

const found = new WeakMap<object, CallSites>();

export class CallSites {
  /** The constant names of the calls inside loop statements. */
  readonly looped = new Set<string>();
  /** By a call's constant name, or else by the source of its body: whether all such calls are distinct. */
  readonly #byName = new Map<string, boolean>();
  readonly #byBody = new Map<string, boolean>();
  #text = '';

  /** It does not look into the functions that `code` calls. */
  static of(code: object): CallSites {
    let sites = found.get(code);
    if (sites) return sites;
    found.set(code, (sites = new CallSites()));
    const parsed = parse(Function.prototype.toString.call(code));
    if (!parsed) return sites;
    sites.#text = parsed.text;
    const own = descendants(parsed.tree).find(isFunction);
    if (own) sites.#visit(own.body, { loops: [], isInStatement: false, items: new Map() });
    return sites;
  }

  /** Makes a wrapper count as the function that it calls. */
  static share(code: object, wrapper: object): void {
    found.set(wrapper, CallSites.of(code));
  }

  /** Whether the source shows that this step or loop cannot meet the entry of another item. */
  isDistinct(name: string, body: unknown): boolean {
    const byName = this.#byName.get(name);
    if (byName !== undefined || typeof body !== 'function') return byName ?? false;
    return this.#byBody.get(Function.prototype.toString.call(body)) ?? false;
  }

  #visit(node: AnyNode, place: Place): void {
    if (node.type === 'VariableDeclarator') {
      const loops = node.init ? loopsOf(node.init, place) : [];
      for (const name of variables(node.id)) place.items.set(name, loops);
    }
    const ownScope = node.type === 'CallExpression' ? this.#addCall(node, place) : undefined;
    const inner = isFunction(node) || REPEATED[node.type] ? inside(node, place) : place;
    for (const [part, child] of children(node)) {
      if (child === ownScope && isFunction(child))
        this.#visit(child.body, { loops: [], isInStatement: false, items: new Map() });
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
    // A replay compares the initial state of a loop, so that can identify the item too.
    const identified = [name, ...(isLoop ? [second] : [])].flatMap((it) => loopsOf(it, place));
    const isDistinct = place.loops.every((it) => identified.includes(it));
    const [calls, key] =
      constant === undefined
        ? [this.#byBody, this.#text.slice(body.start, body.end)]
        : [this.#byName, constant];
    calls.set(key, isDistinct && calls.get(key) !== false);
    return isLoop ? body : undefined;
  }
}

/** The place of the repeated parts of a loop statement or a nested function. */
function inside(node: AnyNode, outer: Place): Place {
  const items = new Map(outer.items);
  if (node.type === 'ForOfStatement' && node.left.type === 'VariableDeclaration') {
    const pattern = node.left.declarations[0]!.id;
    // The `i` in `const [i, row] of rows.entries()` is a position.
    const first =
      pattern.type === 'ArrayPattern' && methodOf(node.right) === 'entries' && pattern.elements[0];
    const positions = first ? variables(first) : [];
    const loops = methodOf(node.right) === 'keys' ? [] : [node, ...loopsOf(node.right, outer)];
    for (const name of variables(pattern)) items.set(name, positions.includes(name) ? [] : loops);
  }
  return { loops: [...outer.loops, node], isInStatement: outer.isInStatement || !isFunction(node), items };
}

/** The loops whose item an expression contains. `rows[i]` counts as the item of the innermost one. */
function loopsOf(expression: AnyNode, { loops, items }: Place): AnyNode[] {
  return descendants(expression).flatMap((it) => {
    if (it.type === 'Identifier') return items.get(it.name) ?? [];
    const isLookup = it.type === 'MemberExpression' && it.computed && it.property.type !== 'Literal';
    return isLookup ? loops.slice(-1) : [];
  });
}

/** The name of the method that an expression calls without arguments. */
function methodOf(node: AnyNode): string | undefined {
  if (node.type !== 'CallExpression' || node.arguments.length > 0) return undefined;
  const { callee } = node;
  return callee.type === 'MemberExpression' && callee.property.type === 'Identifier'
    ? callee.property.name
    : undefined;
}

function constantOf(name: AnyNode): string | undefined {
  if (name.type === 'TemplateLiteral' && name.expressions.length === 0)
    return name.quasis[0]?.value.cooked ?? undefined;
  return name.type === 'Literal' && typeof name.value === 'string' ? name.value : undefined;
}

function variables(pattern: AnyNode): string[] {
  return descendants(pattern).flatMap((it) => (it.type === 'Identifier' ? [it.name] : []));
}

function isFunction(node: AnyNode): node is AnyNode & { body: AnyNode } {
  return node.type.includes('Function');
}

/** The nodes directly below this one, each with its part's name. The `id` in `row.id` is no variable, and is left out. */
function children(node: AnyNode): [string, AnyNode][] {
  const label =
    'computed' in node && !node.computed && (node.type === 'MemberExpression' ? 'property' : 'key');
  return Object.entries(node).flatMap(([part, value]) =>
    [part === label ? [] : value].flat().flatMap((it): [string, AnyNode][] => (it?.type ? [[part, it]] : [])),
  );
}

function descendants(node: AnyNode): AnyNode[] {
  return [node, ...children(node).flatMap(([, it]) => descendants(it))];
}

/** The syntax tree of a function or method. A bound function has none. */
function parse(source: string): { tree: AnyNode; text: string } | undefined {
  for (const text of [`(${source})`, `({${source}})`]) {
    try {
      const tree = parseExpressionAt(text, 0, {
        ecmaVersion: 'latest',
        // The source lacks its module and its class.
        allowImportExportEverywhere: true,
        allowSuperOutsideMethod: true,
        checkPrivateFields: false,
      });
      return { tree, text };
    } catch {
      continue;
    }
  }
  return undefined;
}
