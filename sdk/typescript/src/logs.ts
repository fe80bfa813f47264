// What an attempt has written: kept, or as it is written. Another node goes on where one was lost.
import { CALL, type Calls, type CallOptions } from './calls.js';
import { checkOptions, type Known } from './options.js';
import { TaskService } from './wire/schema.js';

export interface LogOptions extends CallOptions {
  /** Stay until the attempt has ended. A task without an attempt is waited for. */
  follow?: boolean;
  /** The latest attempt of this run; of the latest run unless told. */
  run?: number;
}

const LOG: Known<LogOptions> = { follow: true, run: true, ...CALL };

export async function* readLog(
  calls: Calls,
  taskId: string,
  options: LogOptions = {},
): AsyncGenerator<string, void> {
  checkOptions('logs', options, LOG);
  const { follow, run, signal } = options;
  const text = new TextDecoder();
  let offset = 0;
  let executionId: number | undefined;
  const ask = () => ({ taskId, follow, run, offset, executionId });
  for await (const chunk of calls.read(TaskService.streamLogs, ask, { signal })) {
    if (chunk.missing > 0) yield `[${chunk.missing} bytes before this were not kept]\n`;
    const piece = text.decode(chunk.data, { stream: true });
    if (piece) yield piece;
    offset = chunk.offset + chunk.data.length;
    executionId = chunk.executionId;
    if (chunk.end) return;
  }
}
