// Parses the source of a function, and walks its syntax tree.

import { type AnyNode, parseExpressionAt } from 'acorn';

export function nameOf(node: AnyNode): string | undefined {
  return node.type === 'Identifier' ? node.name : undefined;
}

export function isFunction(node: AnyNode): node is AnyNode & { body: AnyNode } {
  return node.type.includes('Function');
}

/** The nodes directly below this one, each with its part's name. */
export function children(node: AnyNode): [string, AnyNode][] {
  return Object.entries(node).flatMap(([part, value]) =>
    [value].flat().flatMap((it): [string, AnyNode][] => (it?.type ? [[part, it]] : [])),
  );
}

export function outermostFunction(node: AnyNode): (AnyNode & { body: AnyNode }) | undefined {
  return isFunction(node) ? node : children(node).flatMap(([, it]) => outermostFunction(it) ?? [])[0];
}

/** The syntax tree of a function or method. A bound function has none. */
export function parse(source: string): { tree: AnyNode; text: string } | undefined {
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
