// Paths to the parts of a value, such as `input.lines[1].count`.

export type Path = readonly PropertyKey[];

/** A path as JavaScript code that starts with the variable `root`. */
export function pathText(root: string, path: Path): string {
  const steps = path.map((key) => {
    if (typeof key !== 'string') return `[${String(key)}]`;
    return /^[\p{ID_Start}_$][\p{ID_Continue}$]*$/u.test(key) ? `.${key}` : `[${JSON.stringify(key)}]`;
  });
  return root + steps.join('');
}

/** The part of `value` at `path`, or `undefined` if there is none. */
export function partAt(value: unknown, path: Path): unknown {
  for (const key of path) {
    if (typeof value !== 'object' || value === null || !Object.hasOwn(value, key)) return undefined;
    value = Reflect.get(value, key);
  }
  return value;
}

/** Replaces an existing part of `value` in place. Returns `value`, or `part` if the path is empty. */
export function withPart(value: unknown, path: Path, part: unknown): unknown {
  if (path.length === 0) return part;
  Reflect.set(partAt(value, path.slice(0, -1)) as object, path.at(-1)!, part);
  return value;
}
