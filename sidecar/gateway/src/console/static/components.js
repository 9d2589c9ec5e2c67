// The elements that several pages use.

import { queryString } from './api.js';
import { h } from './dom.js';
import { capitalize, duration, escapeInvisible, now } from './format.js';

/**
 * @import { Query } from './api.js'
 * @import { Child } from './dom.js'
 * @import { Problem } from './types.js'
 * @typedef {'ok' | 'off' | 'warning' | 'error'} Tone
 */

/** The number of rows that a page requests and draws. */
export const PAGE_SIZE = 200;

const FILTER_DELAY_MS = 150;
/** Longer text is not an address, and could need any number of elements for its line breaks. */
const ADDRESS_LENGTH_MAX = 300;
const LOCAL_TIME = new Intl.DateTimeFormat(undefined, { dateStyle: 'medium', timeStyle: 'long' });

/**
 * @param {string} page
 * @param {Query} [query]
 */
export function href(page, query = {}) {
  return `#/${page}${queryString(query)}`;
}

/**
 * Shows text that a user or a program has chosen. Nothing in it is invisible, and it cannot reorder the text around it.
 * A line can break after a colon, so that an address that does not fit is not broken within a number.
 *
 * @param {string | null | undefined} text
 */
export function name(text) {
  const shown = escapeInvisible(text ?? '');
  const parts = shown.length > ADDRESS_LENGTH_MAX ? [shown] : shown.split(/(?<=:)(?=\w)/);
  return h(
    'bdi',
    parts.map((part, index) => [index > 0 && h('wbr'), part]),
  );
}

let mayListSessions = true;

/** @param {boolean} isAllowed */
export function setMayListSessions(isAllowed) {
  mayListSessions = isAllowed;
}

/** @param {string} page */
export function mayOpen(page) {
  return mayListSessions || (page !== 'sessions' && page !== 'load');
}

/**
 * Links to one lock, session, service, job, application or node, unless the caller may not open its page.
 *
 * @param {string} page
 * @param {string} at
 * @param {string} [text]
 */
export function link(page, at, text = at) {
  return mayOpen(page) ? h('a', { href: href(page, { at }) }, name(text)) : name(text);
}

/** @param {...Child} content */
export function muted(...content) {
  return h('span.muted', content);
}

/**
 * Shows a state as a shape and a word. Only problems have a color.
 *
 * @param {Tone} tone
 * @param {Child} text
 */
export function badge(tone, text) {
  return h(`span.badge.${tone}`, h('span', text));
}

/**
 * @param {Problem} problem
 * @returns {Tone}
 */
export function toneOf(problem) {
  return problem.kind === 'fault' ? 'error' : 'warning';
}

/**
 * Lists problems that the server has found, each with its next step.
 *
 * @param {Problem[]} problems
 * @param {boolean} [withLinks]
 */
export function problemList(problems, withLinks = false) {
  const item = (/** @type {Problem} */ problem) => {
    const { area, at, since_ms } = problem;
    const what = capitalize(problem.what);
    // Tasks have no page, and their program need not be a registered service.
    const title = withLinks && at && area !== 'tasks' ? link(area, at, what) : name(what);
    return h(
      `li.row.${toneOf(problem)}`,
      { 'data-key': `${area} ${at}` },
      h('div', h('strong', badge(toneOf(problem), title)), h('p', message(problem.next))),
      since_ms !== null && muted(elapsed(since_ms)),
    );
  };
  return problems.length > 0 && h('ul.problems', { 'aria-label': 'Problems', 'data-key': 'problems' }, problems.map(item));
}

/**
 * Shows one of the server's lower-case messages as a sentence, with its `commands` as code.
 *
 * @param {string} text
 */
export function message(text) {
  const parts = (capitalize(text) + (/[.!?]$/.test(text) ? '' : '.')).split(/`([^`]+)`/);
  return h(
    'span',
    parts.map((part, index) => (index % 2 ? h('code', name(part)) : name(part))),
  );
}

/**
 * @param {number} ms
 * @param {string} text
 */
function time(ms, text) {
  const date = new Date(ms);
  // Other programs write some of these times, so they can be out of range.
  if (Number.isNaN(date.getTime())) return muted('Unknown');
  return h('time', { datetime: date.toISOString(), title: `${LOCAL_TIME.format(date)}\n${date.toISOString()}` }, text);
}

/**
 * Shows the time since `ms`, such as "4 min".
 *
 * @param {number} ms
 */
export function elapsed(ms) {
  return time(ms, duration(now() - ms));
}

/**
 * Shows a past time, such as "4 min ago".
 *
 * @param {number} ms
 */
export function ago(ms) {
  return time(ms, `${duration(now() - ms)} ago`);
}

/**
 * Shows a future time, such as "in 4 min".
 *
 * @param {number} ms
 */
export function until(ms) {
  return time(ms, ms > now() ? `in ${duration(ms - now() + 999)}` : 'now');
}

/**
 * The heading of a page, which states its conclusion.
 *
 * @param {Child} heading
 * @param {...Child} details
 */
export function pageTitle(heading, ...details) {
  return h('div.title', h('h1', { tabindex: -1 }, heading), details.some(Boolean) && h('p', details));
}

/**
 * @param {string} heading
 * @param {...Child} content
 */
export function section(heading, ...content) {
  return h('section', { 'data-key': heading }, h('h2', heading), content);
}

/**
 * A table whose first column names each row. Where it is narrow, each row becomes a card.
 *
 * @template T
 * @param {string} caption
 * @param {T[]} rows
 * @param {(row: T) => string | number} key Identifies a row across updates.
 * @param {[heading: string, cell: (row: T) => Child, style?: 'number' | 'action'][]} columns
 */
export function table(caption, rows, key, columns) {
  // The roles are explicit because browsers drop them when the card layout changes `display`.
  const headings = columns.map(([heading, , style]) =>
    h('th', { role: 'columnheader', scope: 'col', class: style }, style === 'action' ? h('span.visually-hidden', heading) : heading),
  );
  const cells = (/** @type {T} */ row) =>
    columns.map(([heading, cell, style], index) =>
      index === 0
        ? h('th', { role: 'rowheader', scope: 'row' }, cell(row))
        : h('td', { role: 'cell', class: style, 'data-label': heading }, cell(row)),
    );
  return h(
    'table',
    { role: 'table', 'aria-label': caption },
    h('thead', h('tr', { role: 'row' }, headings)),
    h(
      'tbody',
      rows.map((row) => h('tr.row', { role: 'row', 'data-key': key(row) }, cells(row))),
    ),
  );
}

/**
 * A list of labeled values. Entries without a value are skipped.
 *
 * @param {Record<string, Child>} entries
 */
export function facts(entries) {
  const present = Object.entries(entries).filter(([, value]) => value || value === 0);
  return h(
    'dl.facts',
    present.map(([label, value]) => h('div', h('dt', label), h('dd', value))),
  );
}

/**
 * Explains an empty page, and shows the first command to run.
 *
 * @param {string} text
 * @param {string} command
 */
export function emptyState(text, command) {
  const copy = async () => {
    await navigator.clipboard.writeText(command);
    toast('Copied the command.');
  };
  // Browsers offer the clipboard only over HTTPS and on loopback.
  const button = navigator.clipboard && h('button', { onclick: copy }, 'Copy');
  return h('div.empty', h('p', text), h('div.command', h('pre', h('code', command)), button));
}

let filterTimer = 0;
addEventListener('hashchange', () => clearTimeout(filterTimer));

/**
 * A search field whose text is the `q` parameter of the URL, so that a link includes it.
 *
 * @param {string} label
 * @param {string} page
 * @param {Record<string, string>} query
 */
export function filterField(label, page, query) {
  const oninput = (/** @type {{ target: HTMLInputElement }} */ { target }) => {
    const next = href(page, { at: query.at, q: target.value });
    clearTimeout(filterTimer);
    filterTimer = setTimeout(() => location.replace(next), FILTER_DELAY_MS);
  };
  return h('input.filter', { type: 'search', value: query.q, placeholder: label, 'aria-label': label, autocomplete: 'off', oninput });
}

/**
 * Links to the first and the next page of a long list.
 *
 * @param {string} page
 * @param {Record<string, string>} query
 * @param {string | null} next
 */
export function pager(page, query, next) {
  if (!query.after && !next) return null;
  return h(
    'div.buttons',
    query.after && h('a.button', { href: href(page, { ...query, after: null }) }, 'First page'),
    next && h('a.button', { href: href(page, { ...query, after: next }) }, 'Next page'),
  );
}

let toastTimer = 0;

/**
 * Reports the result of an action for a few seconds.
 *
 * @param {string} message
 */
export function toast(message) {
  const element = /** @type {HTMLElement} */ (document.getElementById('toast'));
  element.textContent = escapeInvisible(message);
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => element.replaceChildren(), 8000);
}

/** Draws the page again after its local state has changed. */
export function redraw() {
  dispatchEvent(new Event('redraw'));
}

/** Loads the data of the page again. */
export function reload() {
  dispatchEvent(new Event('reload'));
}
