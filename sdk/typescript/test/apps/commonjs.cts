// A CommonJS project that uses every entry point. It is only compiled.
import { task, use } from 'dtask';
import { tracing } from 'dtask/opentelemetry';
import { run } from 'dtask/testing';

use(tracing());
export const doubled: Promise<number> = run(
  task('double', (number: number) => 2 * number),
  21,
);
