// Compares the cost of writing and reading a payload with plain JSON: `check node dist/bench-values.js`.
import { codec } from './codec.js';

const PAIRS = 2_001;
const place = { type: 'bench', name: 'input' };

function record(id: number) {
  return {
    id,
    name: `Customer ${id}`,
    email: `customer${id}@example.com`,
    balance: id * 1.25 + 0.1,
    isActive: id % 2 === 0,
    tags: ['new', 'eu'],
    address: { city: 'Paris', zip: '75001' },
  };
}

const payloads = [
  {
    name: 'small',
    value: { to: 'ada@example.com', template: 'welcome', user: 42, urgent: true },
    repeats: 200,
  },
  { name: '100 records', value: { rows: Array.from({ length: 100 }, (_, id) => record(id)) }, repeats: 3 },
];

/** Microseconds for one call. */
function time(work: () => unknown, repeats: number): number {
  const start = performance.now();
  for (let count = 0; count < repeats; count++) work();
  return ((performance.now() - start) * 1_000) / repeats;
}

function compare(name: string, before: () => unknown, now: () => unknown, repeats: number): void {
  const pairs = Array.from({ length: PAIRS }, (_, at) => {
    const [first, second] = (at % 2 ? [before, now] : [now, before]).map((it) => time(it, repeats));
    return at % 2 ? { cost: second!, ratio: second! / first! } : { cost: first!, ratio: first! / second! };
  });
  const quartile = (of: 'cost' | 'ratio', number: number) =>
    pairs
      .map((it) => it[of])
      .sort((a, b) => a - b)
      [((PAIRS - 1) * number) / 4]!.toFixed(2);
  const spread = `quartiles ${quartile('ratio', 1)} to ${quartile('ratio', 3)}`;
  console.log(`${name}: ${quartile('cost', 2)} µs, ${quartile('ratio', 2)} times plain JSON (${spread})`);
}

// An application has payloads of many shapes, which keeps the compiler from specializing the check for one.
for (let shape = 0; shape < 100; shape++) codec.encode({ [`key${shape}`]: [shape, 0.5, 'text', {}] }, place);
for (const { name, value, repeats } of payloads) {
  const bytes = codec.plain.encode(value);
  compare(
    `write ${name}`,
    () => codec.plain.encode(value),
    () => codec.encode(value, place),
    repeats,
  );
  compare(
    `read ${name}`,
    () => codec.plain.decode(bytes),
    () => codec.decode(bytes),
    repeats,
  );
}
