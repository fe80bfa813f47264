// What stands for `import` once a node has joined the modules (`runtime/server/src/http/bundle.rs`). Those of the
// first screen follow in this very script; all others come together, when one of them is first needed.
{
  /** @type {Map<string, () => unknown>} */
  const modules = new Map();
  window.need = (name) => /** @type {() => unknown} */ (modules.get(name))();
  window.define = (name, body) => {
    const folder = name.slice(0, name.lastIndexOf('/') + 1);
    const find = (/** @type {string} */ path) => (folder + path).replace(/\w+\/\.\.\/|\.\//, '');
    const need = (/** @type {string} */ path) => window.need(find(path));
    const load = async (/** @type {string} */ path) => {
      // @ts-expect-error The node makes this file.
      if (!modules.has(find(path))) await import('./rest.js');
      return need(path);
    };
    /** @type {unknown} */
    let exported;
    modules.set(name, () => (exported ??= body(need, load)));
  };
}
