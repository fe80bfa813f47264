// Values that are awkward to throw, by name, each with a pattern for the attempt's error.
const explode = (): never => {
  throw new Error('from a getter');
};

function revoked(): object {
  const { proxy, revoke } = Proxy.revocable({}, {});
  revoke();
  return proxy;
}

function circular(): Error {
  const error = new Error('circular');
  error.cause = error;
  return error;
}

const unreadable = (target: object, key: PropertyKey) => Object.defineProperty(target, key, { get: explode });

export const THROWABLES: Record<string, [make: () => unknown, error: RegExp]> = {
  undefined: [() => undefined, /undefined/],
  null: [() => null, /null/],
  'an empty string': [() => '', /''/],
  'a symbol': [() => Symbol('odd'), /Symbol\(odd\)/],
  'a bigint': [() => 7n, /7n/],
  'an object without a prototype': [() => Object.create(null), /null prototype/],
  'an object with a throwing getter': [() => unreadable({}, Symbol.toStringTag), /cannot be printed|{/],
  'an error with a throwing getter': [
    () => unreadable(new Error('odd'), 'message'),
    /cannot be printed|Error/,
  ],
  'an error whose message is a symbol': [() => Object.assign(new Error(), { message: Symbol('odd') }), /odd/],
  'an error with half a character': [() => new Error('odd \ud83d'), /odd \ufffd/],
  'a circular error': [circular, /circular/],
  'a revoked proxy': [revoked, /cannot be printed|Proxy/],
};
