// The outcomes of the steps and tasks that an attempt has waited for.
import { CALL, type CallOptions } from './calls.js';
import { Client, callsOf, noSingleResult } from './client.js';
import { splitError } from './error-class.js';
import { Fail } from './errors.js';
import { workflowResult, type StepRow } from './final-steps.js';
import { checkOptions } from './options.js';
import { partAt } from './paths.js';
import { resultOf } from './results.js';
import type { Upstream } from './task.js';
import { TaskService as service } from './wire/schema.js';

/** An upstream as an assignment has it. `output` is missing if it is too large. */
type Passed = Pick<Upstream, 'status' | 'execution' | 'error'> & { output?: string; error_class?: string };

export function passedIn(bytes: Uint8Array): [name: string, passed: Passed][] {
  return bytes.length > 0 ? Object.entries(JSON.parse(Buffer.from(bytes).toString())) : [];
}

/** Reads the upstreams of an assignment. `loaded` has their results from the store. */
export function upstreamsOf(bytes: Uint8Array, loaded?: Map<string, Uint8Array>): Record<string, Upstream> {
  return Object.fromEntries(
    passedIn(bytes).map(([name, it]) => [name, upstream(name, it, loaded?.get(name))]),
  );
}

function upstream(name: string, passed: Passed, loaded: Uint8Array | undefined): Upstream {
  const { status, execution, output, error } = passed;
  const read = (text: string) => resultOf(loaded ?? Buffer.from(text), { id: name });
  const result = async (client: Client, options: CallOptions = {}): Promise<unknown> => {
    if (!(client instanceof Client)) throw new TypeError('result: pass a Client, as in result(new Client())');
    checkOptions('result', options, CALL);
    if (status !== 'succeeded') return undefined;
    const value = output === undefined ? await client.output(execution!, options) : read(output);
    // The table names the steps of the run that was waited for, even if a schedule has run again since.
    const rows = stepTable(value, name, execution);
    if (!rows) return value;
    const task = await callsOf(client).ask(service.getTask, { id: name }, options);
    if (task.broadcast) throw new Fail(noSingleResult(name));
    if (task.steps.length === 0) return value;
    return workflowResult(callsOf(client), { id: name, steps: task.steps }, rows, options);
  };
  const data = {
    status,
    execution,
    ...(error !== undefined && splitError(error, passed.error_class)),
    get value() {
      if (output !== undefined) return read(output);
      if (status !== 'succeeded') return undefined;
      throw new Fail(
        `the upstream result was not passed to this attempt, for example because it is too large; read it with client.output(${execution})`,
      );
    },
  };
  // The method is not enumerable, so that a handler can return or compare an upstream as plain data.
  return Object.defineProperty(data, 'result', { value: result }) as Upstream;
}

/** A row of the step table that is the output of a workflow's own execution. */
type TableRow = Pick<StepRow, 'name' | 'after' | 'status'> & { task_id: string; execution_id?: number };

/** The rows of `value` if it is the step table of this execution, and not a table that a task has passed on. */
function stepTable(value: unknown, id: string, execution: number | undefined): StepRow[] | undefined {
  const rows = partAt(value, ['steps']);
  if (!Array.isArray(rows) || rows.length === 0 || Object.keys(value as object).length > 1) return undefined;
  const isRow = (row: Partial<TableRow> | null): row is TableRow =>
    typeof row?.name === 'string' &&
    Array.isArray(row.after) &&
    typeof row.status === 'string' &&
    typeof row.task_id === 'string' &&
    (row.task_id === '' || row.task_id.endsWith(`~${execution}~${row.name}`));
  if (!rows.every(isRow)) return undefined;
  // The table's ids may start with a namespace, which the client adds by itself.
  return rows.map((row) => ({
    ...row,
    taskId: row.task_id && `${id}~${execution}~${row.name}`,
    ...(row.execution_id !== undefined && { executionId: row.execution_id }),
  }));
}
