/** What `link.js` has for the scripts that a node makes of the modules. */
interface Window {
  define(name: string, body: (need: Window['need'], load: Window['need']) => unknown): void;
  need(name: string): unknown;
}
