// Knows the variables that a durable function declares, and how the body of a step or a loop uses them. A replay
// skips such a body, so it loses the body's changes, and cannot see if it would now read other values.

import type { AnyNode } from 'acorn';
import { children, isFunction, nameOf } from './syntax.js';

/** The calls of a flow whose results a replay restores. */
const RECORDED = /^(step|event|call|start|join|map|first|loop|now|uuid|changed)$/;
/** The methods that change an array or an iterator. Clients have the others too, as in `redis.set` or `git.push`. */
const CHANGING = /^(pop|shift|unshift|splice|sort|reverse|next)$/;
const CHANGING_DATA = /^(push|add|set|delete|clear)$/;

export class Variables {
  /** For each variable and parameter, whether it comes from a call outside steps. Scopes are ignored. */
  readonly #isUnrecorded = new Map<string, boolean>();

  constructor(code?: AnyNode) {
    if (code) this.#add(code);
  }

  /** Whether `body` reads a variable that can have another value in a replay. */
  isUnrecordedIn(body: AnyNode): boolean {
    const own = new Variables(body).#isUnrecorded;
    const reads = (node: AnyNode): boolean =>
      node.type === 'Identifier'
        ? this.#isUnrecorded.get(node.name) === true && !own.has(node.name)
        : operands(node).some(reads);
    return reads(body);
  }

  /** A variable that `body` changes. */
  changedIn(body: AnyNode): string | undefined {
    const own = new Variables(body).#isUnrecorded;
    const search = (node: AnyNode): string | undefined => {
      const name = rootOf(this.#targetOf(node));
      if (name !== undefined && this.#isUnrecorded.has(name) && !own.has(name)) return name;
      return operands(node).flatMap((it) => search(it) ?? [])[0];
    };
    return search(body);
  }

  #add(node: AnyNode): void {
    if (node.type === 'VariableDeclarator')
      this.#declare(node.id, node.init ? this.#varies(node.init) : false);
    if (
      node.type === 'AssignmentExpression' &&
      this.#isUnrecorded.has(nameOf(node.left) ?? '') &&
      this.#varies(node.right)
    )
      this.#declare(node.left, true);
    for (const [part, child] of children(node)) {
      if (part === 'params') this.#declare(child, false);
      this.#add(child);
    }
  }

  #declare(pattern: AnyNode, isUnrecorded: boolean): void {
    if (pattern.type === 'Identifier')
      this.#isUnrecorded.set(pattern.name, isUnrecorded || this.#isUnrecorded.get(pattern.name) === true);
    // The other parts are keys and default values.
    for (const [part, it] of children(pattern))
      if (part !== 'key' && part !== 'right') this.#declare(it, isUnrecorded);
  }

  #varies(node: AnyNode): boolean {
    if (node.type === 'Identifier') return this.#isUnrecorded.get(node.name) === true;
    if (node.type === 'AwaitExpression' && RECORDED.test(methodName(node.argument))) return false;
    if (node.type === 'CallExpression' || node.type === 'TaggedTemplateExpression') return true;
    if (node.type === 'NewExpression' && !/^(Map|Set)$/.test(nameOf(node.callee) ?? '')) return true;
    return !isFunction(node) && operands(node).some((it) => this.#varies(it));
  }

  /** The expression that a node changes. */
  #targetOf(node: AnyNode): AnyNode | undefined {
    if (node.type === 'AssignmentExpression') return node.left;
    if (node.type === 'UpdateExpression') return node.argument;
    if (node.type !== 'CallExpression' || node.callee.type !== 'MemberExpression') return undefined;
    const { object } = node.callee;
    const isData = this.#isUnrecorded.get(rootOf(object) ?? '') === false;
    return CHANGING.test(methodName(node)) || (isData && CHANGING_DATA.test(methodName(node)))
      ? object
      : undefined;
  }
}

/** Whether `value` calls nothing, and reads no variable that can differ between the iterations of `loop`. */
export function isFixedIn(loop: AnyNode, value: AnyNode): boolean {
  const changed = new Set<string | undefined>();
  const varies = (node: AnyNode): boolean =>
    node.type === 'Identifier'
      ? changed.has(node.name)
      : /^(Call|New|Await|TaggedTemplate|This)/.test(node.type) || operands(node).some(varies);
  const targetsOf = (node: AnyNode): AnyNode[] => {
    if ('params' in node) return node.params;
    if (node.type === 'CatchClause') return node.param ? [node.param] : [];
    if (node.type === 'VariableDeclarator') return node.init && !varies(node.init) ? [] : [node.id];
    if (node.type === 'UpdateExpression') return [node.argument];
    if (node.type === 'CallExpression') return [node.callee];
    return 'left' in node && /^(Assignment|For)/.test(node.type) ? [node.left] : [];
  };
  const collect = (node: AnyNode): void => {
    for (const name of targetsOf(node).flatMap(identifiers)) changed.add(name);
    operands(node).forEach(collect);
  };
  // A variable can be declared from one that changes later in the loop.
  for (let known = -1; known < changed.size; collect(loop)) known = changed.size;
  return !varies(value);
}

function identifiers(node: AnyNode): string[] {
  return node.type === 'Identifier' ? [node.name] : operands(node).flatMap(identifiers);
}

function methodName(node: AnyNode): string {
  const isMethod = node.type === 'CallExpression' && node.callee.type === 'MemberExpression';
  return (isMethod && 'property' in node.callee && nameOf(node.callee.property)) || '';
}

/** The children of a node, except the names of properties. */
function operands(node: AnyNode): AnyNode[] {
  const isLabel = (part: string) =>
    (part === 'property' || part === 'key') && 'computed' in node && !node.computed;
  return children(node).flatMap(([part, it]) => (isLabel(part) ? [] : [it]));
}

/** The `order` in `order.items[0]`. */
function rootOf(node: AnyNode | undefined): string | undefined {
  return node?.type === 'MemberExpression' ? rootOf(node.object) : node && nameOf(node);
}
