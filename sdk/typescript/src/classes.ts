// Recognizes a class that exists twice in a process: in two copies of this package, or in two realms, such as
// Node's own and the sandbox of Jest.

export type Class = abstract new (...parameters: any[]) => unknown;

/** Holds the name of one of this package's classes, which survives a minifier. */
const BRAND = Symbol.for('dtask.class');
/** A proxy can have an endless chain of prototypes. */
const DEPTH_MAX = 100;

/** Makes `instanceof` accept the instances of these classes from every copy of the package. */
export function brand(classes: Record<string, Class>): void {
  for (const [name, branded] of Object.entries(classes)) {
    Object.defineProperty(branded, BRAND, { value: name });
    Object.defineProperty(branded, Symbol.hasInstance, {
      value(this: Class, value: unknown): boolean {
        if (Function.prototype[Symbol.hasInstance].call(this, value)) return true;
        const mayBeCopy = this === branded && typeof value === 'object' && value !== null && 'stack' in value;
        return mayBeCopy && classesOf(value).some((it) => brandOf(it) === name);
      },
    });
  }
}

/** The name of a class of this package, but not of an application's subclass. */
export function brandOf(type: object): string | undefined {
  return Object.getOwnPropertyDescriptor(type, BRAND)?.value;
}

/** Like `instanceof`, but a built-in class such as `TypeError` also matches its twin in another realm. */
export function isInstance<Type extends Class>(value: unknown, type: Type): value is InstanceType<Type> {
  if (value instanceof type) return true;
  const builtIn = `function ${type.name}() { [native code] }`;
  return sourceOf(type) === builtIn && classesOf(value).some((it) => sourceOf(it) === builtIn);
}

/** The class of a value, followed by its base classes. */
function classesOf(value: unknown): Class[] {
  const classes: unknown[] = [];
  for (let at = value; typeof at === 'object' && at !== null && classes.length < DEPTH_MAX;) {
    at = Object.getPrototypeOf(at);
    classes.push(at?.constructor);
  }
  return classes.filter((it): it is Class => typeof it === 'function');
}

function sourceOf(code: object): string {
  return Function.prototype.toString.call(code);
}
