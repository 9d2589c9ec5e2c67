// The overview: the state of the ensemble, every problem that the server has found, and recent load.

import { badge, emptyState, facts, href, message, muted, name, pageTitle, problemList, section, table } from './components.js';
import { h } from './dom.js';
import { bytes, capitalize, duration, number, plural } from './format.js';

/** @import { Context, Member, Overview, View } from './types.js' */

const HISTORY_MS = 10 * 60 * 1000;
const SAMPLE_INTERVAL_MS = 1000;
const PROBLEMS_MAX = 20;
/** The zxid rises faster only when it jumps to the clock, after a cold start. */
const WRITES_PER_SECOND_MAX = 1e6;

/**
 * The server keeps no history, so the charts show what this tab has seen.
 *
 * @type {{ atMs: number, zxid: number, writes: number | null, sessions: number }[]}
 */
let samples = [];

/** @param {Overview} overview */
export function recordSample({ clock_ms: atMs, zxid, counts }) {
  const last = samples.at(-1);
  if (last && Math.abs(atMs - last.atMs) < SAMPLE_INTERVAL_MS) return;
  const rate = last ? Math.max(0, ((zxid - last.zxid) * 1000) / (atMs - last.atMs)) : Infinity;
  const writes = rate < WRITES_PER_SECOND_MAX ? rate : null;
  samples = samples.filter((sample) => sample.atMs < atMs && atMs - sample.atMs < HISTORY_MS);
  samples.push({ atMs, zxid, writes, sessions: counts.sessions ?? 0 });
}

/**
 * @param {Context} context
 * @returns {Promise<View>}
 */
export async function overviewPage(context) {
  const overview = await context.overview;
  const { counts, problems, problem_count: problemCount, unchecked } = overview;
  const isUnused =
    unchecked.every(({ area }) => area === 'ensemble') &&
    [counts.services, counts.locks, counts.jobs, counts.applications].every((count) => count === 0);
  return () => [
    pageTitle(verdict(overview), summary(overview)),
    problemList(problems.slice(0, PROBLEMS_MAX), true),
    problemCount > PROBLEMS_MAX &&
      h('p.muted', `${plural(problemCount - PROBLEMS_MAX, 'more problem')}. Each page lists its own problems first. `, message('`quorate check` lists all')),
    unchecked.length > 0 && outOfView(overview),
    h(
      'div.panes',
      h(
        'div.stack',
        section('Members', memberTable(overview)),
        section(
          'In use',
          isUnused ? emptyState('Nothing uses this ensemble yet. Try a lock:', 'quorate lock hello -- sleep 60') : usage(overview),
        ),
      ),
      h(
        'section',
        h('h2', samples.length > 2 ? `Last ${duration(overview.clock_ms - samples[0].atMs)}` : 'Load'),
        chart('Writes', ' per second', 'writes'),
        chart('Sessions', '', 'sessions'),
      ),
    ),
  ];
}

/**
 * Names the areas that could hide further problems. For a team under an access policy this is permanent, so it is not a warning.
 *
 * @param {Overview} overview
 */
function outOfView({ unchecked, counts }) {
  const labels = unchecked.map(({ area }) => {
    if (area === 'ensemble') return 'members';
    const label = area === 'locks' ? 'tasks and locks' : area;
    const count = Reflect.get(counts, area === 'settings' ? 'applications' : area);
    return count === null ? `${label} (unreadable)` : label;
  });
  return h(
    'details.muted',
    h('summary', `Not fully in view: ${labels.join(', ')}`),
    unchecked.map(({ reason }, index) => h('p', h('strong', `${capitalize(labels[index])}: `), message(reason))),
  );
}

/** @param {Overview} overview */
function verdict({ ready, problem_count: count, unchecked }) {
  if (!ready) return 'Not serving: no contact with a quorum';
  if (count > 0) return `Serving, with ${plural(count, 'problem')} to check`;
  return unchecked.length > 0 ? 'Serving, with no problems in view' : 'Serving, with no problems';
}

/** @param {Overview} overview */
function summary({ ready, member: local, members, leader, may_fail: mayFail }) {
  if (local === null) {
    if (!ready) return 'This observer has no contact with the ensemble. Check the members, and the network between them and this observer.';
    return ['This observer is ready. ', leader !== null && `Member ${leader} is the leader.`];
  }
  const voters = members.filter((member) => member.voter).length;
  if (!ready) {
    return `A quorum needs ${Math.floor(voters / 2) + 1} of ${plural(voters, 'voter')}. Until then, writes fail and no lock is granted. Restart the members that are down, or repair the network between them.`;
  }
  return [
    `${members.filter((member) => member.ready).length} of ${plural(members.length, 'member is', 'members are')} ready. `,
    leader !== null && `Member ${leader} is the leader. `,
    mayFail !== null && (mayFail > 0 ? `The ensemble tolerates ${plural(mayFail, 'failure')}.` : 'The ensemble cannot tolerate a failure.'),
  ];
}

/** @param {Member} member */
function memberState({ up, ready, role, disk_stalled: isStalled, trouble }) {
  if (up === false) return [badge('error', 'Unreachable'), trouble && h('small', name(trouble))];
  if (isStalled) return [badge('error', 'Disk stalled'), trouble && h('small', name(trouble))];
  if (ready === false) return badge('warning', 'Not ready');
  return role ? badge('ok', role === 'leader' ? h('strong', 'Leader') : capitalize(role)) : badge('off', 'Unknown');
}

/** @param {Overview} overview */
function memberTable({ members, member: local }) {
  return table('Members', members, (member) => member.id, [
    ['Member', ({ id, address }) => [h('strong', id), ' ', muted(name(address), id === local && ', this sidecar')]],
    ['State', memberState],
    ['Version', ({ version }) => name(version ?? '–')],
    ['Entries behind', ({ behind }) => (behind === null ? '–' : number(behind)), 'number'],
    ['Free disk', ({ disk_free_bytes: free }) => (free === null ? '–' : bytes(free)), 'number'],
  ]);
}

/** @param {Overview} overview */
function usage({ counts }) {
  const total = (/** @type {keyof typeof counts} */ count, /** @type {string} */ page = count) =>
    counts[count] !== null && h('a.total', { href: href(page) }, number(counts[count]));
  return facts({
    Services: total('services'),
    Instances: total('instances', 'services'),
    'Locks and leaders': total('locks'),
    Jobs: total('jobs'),
    Applications: total('applications', 'settings'),
    Nodes: total('nodes'),
  });
}

/**
 * @param {string} label
 * @param {string} unit
 * @param {'writes' | 'sessions'} series
 */
function chart(label, unit, series) {
  const points = samples.flatMap(({ atMs, [series]: value }) => (value === null ? [] : [{ atMs, value }]));
  const [first, last] = [points.at(0), points.at(-1)];
  const top = Math.max(1, ...points.map(({ value }) => value)) * 1.15;
  const y = (/** @type {number} */ value) => (64 - (value / top) * 60).toFixed(1);
  let line = '';
  if (first && last) {
    const x = (/** @type {number} */ atMs) => (((atMs - first.atMs) / (last.atMs - first.atMs || 1)) * 300).toFixed(1);
    line = [...points.map(({ atMs, value }) => `${x(atMs)} ${y(value)}`), `300 ${y(last.value)}`].join('L');
  }
  return h(
    'figure',
    h('figcaption', label, h('span', h('strong', last ? number(Math.round(last.value)) : '–'), muted(unit))),
    h(
      'svg',
      { viewBox: '0 0 300 65', preserveAspectRatio: 'none', 'aria-hidden': 'true' },
      line && [h('path.area', { d: `M0 64L${line}L300 64Z` }), h('path.line', { d: `M${line}` })],
    ),
  );
}
