// How an attempt ended, in words.

const SIGNALS = /** @type {Record<number, string>} */ ({
  1: 'SIGHUP',
  2: 'SIGINT',
  3: 'SIGQUIT',
  4: 'SIGILL',
  6: 'SIGABRT',
  7: 'SIGBUS',
  8: 'SIGFPE',
  9: 'SIGKILL',
  11: 'SIGSEGV',
  13: 'SIGPIPE',
  14: 'SIGALRM',
  15: 'SIGTERM',
  24: 'SIGXCPU',
  25: 'SIGXFSZ',
});

/** @param {any} execution */
export function ending(execution) {
  const { exit_code: code, signal } = execution;
  if (signal)
    return `terminated by ${SIGNALS[signal] ?? `signal ${signal}`}${signal === 9 ? ' (possibly out of memory)' : ''}`;
  if (code === null || code === undefined) return '';
  if (code === 127) return 'exit code 127 (command not found)';
  if (code === 126) return 'exit code 126 (command not executable)';
  return `exit code ${code}`;
}
