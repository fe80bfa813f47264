// Finds the calls that a function makes inside `for` and `while` statements. A list that has shrunk from 2 items
// to 1 leaves no second call, so only the source shows that the name is meant for several.

/** A call with a constant name, the start of a loop, a bracket or semicolon, or else a comment or string to skip. */
const TOKEN =
  /\b(?:step|call|start|undo|first|loop)\s*\(\s*(["'`])([^"'`$\\]+)\1\s*,|\b(for|while)\s*(?:await\s*)?\(|[(){};]|\/\/.*|\/\*[^]*?\*\/|(["'`])(?:\\[^]|(?!\4)[^\\])*\4/g;

const found = new WeakMap<object, Set<string>>();

/** The constant names of those calls. It does not look into the functions that `code` calls. */
export function loopedCalls(code: object): Set<string> {
  let names = found.get(code);
  if (names) return names;
  found.set(code, (names = new Set()));
  let depth = 0;
  /** The depth of brackets at which the outermost open loop has started. */
  let loop = Infinity;
  /** The list of a `for` statement is computed only once. */
  let isInHeader = false;
  for (const [token, , name, keyword] of Function.prototype.toString.call(code).matchAll(TOKEN)) {
    if (keyword && loop === Infinity) [loop, isInHeader] = [depth, keyword === 'for'];
    if (name && loop < Infinity && !isInHeader) names.add(name);
    if (name || keyword || token === '(' || token === '{') depth++;
    if (token === ')' || token === '}') depth--;
    if (depth <= loop) isInHeader = false;
    if (depth <= loop && (token === ';' || token === '}')) loop = Infinity;
  }
  return names;
}
