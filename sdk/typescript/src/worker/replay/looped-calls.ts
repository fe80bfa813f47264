// Finds the calls that a function makes inside loop statements. A list that has shrunk from 2 items to 1 leaves no
// second call, so only the source shows that the name is meant for several.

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

const found = new WeakMap<object, Set<string>>();

/** The constant names of those calls. It does not look into the functions that `code` calls. */
export function loopedCalls(code: object): Set<string> {
  let names = found.get(code);
  if (!names) found.set(code, (names = new Set(loopedNames(parse(code), false))));
  return names;
}

/** The syntax tree of a function or method. A bound function has none. */
function parse(code: object): AnyNode | undefined {
  const source = Function.prototype.toString.call(code);
  for (const expression of [`(${source})`, `({${source}})`]) {
    try {
      return parseExpressionAt(expression, 0, {
        ecmaVersion: 'latest',
        // The source lacks its module and its class.
        allowImportExportEverywhere: true,
        allowSuperOutsideMethod: true,
        checkPrivateFields: false,
      });
    } catch {
      continue;
    }
  }
  return undefined;
}

function* loopedNames(tree: unknown, isRepeated: boolean): Iterable<string> {
  if (typeof tree !== 'object' || !tree) return;
  const node = tree as AnyNode;
  const name = isRepeated && node.type === 'CallExpression' && constantName(node);
  if (name) yield name;
  for (const [part, child] of Object.entries(node))
    yield* loopedNames(child, isRepeated || (REPEATED[node.type]?.includes(part) ?? false));
}

function constantName({ callee, arguments: [name, second] }: CallExpression): string | undefined {
  const method = callee.type === 'MemberExpression' ? callee.property : callee;
  if (method.type !== 'Identifier' || !CALLS.has(method.name) || !second) return undefined;
  if (name?.type === 'TemplateLiteral' && name.expressions.length === 0)
    return name.quasis[0]?.value.cooked ?? undefined;
  return name?.type === 'Literal' && typeof name.value === 'string' ? name.value : undefined;
}
