// The time range of the overview and the queue pages, which is the query parameter `from`.
import { tabs } from './parts.js';
import { query } from './text.js';

/** @typedef {import('./app.js').At} At */

/** @type {[string, string][]} */
const RANGES = [
  ['-15m', '15 min'],
  ['-1h', '1 h'],
  ['-6h', '6 h'],
  ['-24h', '24 h'],
  ['-7d', '7 d'],
  ['-30d', '30 d'],
];

/** The start of the time range in the URL. The overview shows the present by default. @param {At} at */
export const rangeStart = (at) =>
  RANGES.find(([from]) => from === at.query.get('from'))?.[0] ?? (at.path === '/' ? '-15m' : '-24h');

/** Such as "last 24 h". @param {At} at */
export const rangeName = (at) => `last ${RANGES.find(([from]) => from === rangeStart(at))?.[1]}`;

/** @param {At} at */
export const rangeTabs = (at) =>
  tabs(
    RANGES.map(([from, name]) => [at.path + query({ from }), name]),
    at.path + query({ from: rangeStart(at) }),
    'Time range',
  );
