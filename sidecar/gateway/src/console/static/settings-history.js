// The recent changes to an application's settings, and their rollback.

import { ApiError, post } from './api.js';
import { ago, badge, href, muted, name, pageTitle, pager, reload, toast } from './components.js';
import { confirmAction, describeError } from './dialogs.js';
import { h } from './dom.js';
import { number, plural } from './format.js';
import { reveal, revealButton, revealsSecrets } from './secrets.js';
import { describeWarnings, messageField, showValue } from './settings-editor.js';

/**
 * @import { HistoryEntry, KeyChange, Read, Rollback, View } from './types.js'
 * @typedef {{ application: string, mode: 'undo' | 'restore', revision: number }} Target
 */

const ENTRIES_PER_PAGE = 50;
/** The further changes of an entry are collapsed. */
const CHANGES_SHOWN = 10;

/**
 * @param {Record<string, string>} query
 * @param {Read} read
 * @returns {Promise<View>}
 */
export async function historyPage(query, read) {
  const { at, after } = query;
  /** @type {{ entries: HistoryEntry[], next: string | null }} */
  const { entries, next } = await read('config/history', { at, after, limit: ENTRIES_PER_PAGE, reveal: reveal() });
  const hasMasked = entries.some((entry) => entry.changes.some((change) => change.masked));
  return () => [
    pageTitle(['History of ', name(at)], 'The recent changes to its settings and to those of its profiles, newest first.'),
    h('div.toolbar', h('a.button', { href: href('settings', { at }) }, 'Current settings'), h('div.buttons', revealButton(hasMasked))),
    entries.length === 0
      ? h('p.muted', 'No changes are recorded.')
      : h(
          'ul.history',
          { 'aria-label': 'Changes' },
          entries.map((entry, index) => item(at, entry, index === 0 && !after)),
        ),
    pager('settings', query, next),
  ];
}

/**
 * @param {string} application
 * @param {HistoryEntry} entry
 * @param {boolean} isLatest
 */
function item(application, { revision, time_ms, author, message, direct, complete, undoes, restores, changes }, isLatest) {
  const button = (/** @type {Target['mode']} */ mode, /** @type {string} */ text) => {
    const onclick = () => preview({ application, mode, revision }).catch((error) => toast(describeError(error).textContent ?? ''));
    return h('button.small', { onclick }, text, h('span.visually-hidden', ` revision ${revision}`));
  };
  const who = direct ? badge('warning', 'Changed directly in the nodes') : author ? name(author) : muted('Unauthenticated client');
  const rest = changes.slice(CHANGES_SHOWN);
  return h(
    'li.row',
    { 'data-key': revision },
    h(
      'div',
      h('h2', `Revision ${revision}`),
      h('p', who),
      time_ms !== null && h('p.muted', ago(time_ms)),
      h('div.buttons', button('undo', 'Undo…'), !isLatest && button('restore', 'Restore…')),
    ),
    h(
      'div',
      message && h('p', name(message)),
      undoes !== null && h('p.muted', `Undoes revision ${undoes}.`),
      restores !== null && h('p.muted', `Restores revision ${restores}.`),
      diff(application, changes.slice(0, CHANGES_SHOWN)),
      rest.length > 0 && h('details', h('summary', `${number(rest.length)} more`), diff(application, rest)),
      !complete && h('p.muted', 'Some keys or values were not recorded, or an ACL hides them.'),
    ),
  );
}

/**
 * @param {string} application
 * @param {KeyChange[]} changes
 * @param {string[]} [conflicts]
 */
function diff(application, changes, conflicts = []) {
  const lines = (/** @type {KeyChange} */ { context, key, before, after }) => {
    const profile = context.slice(`/config/${application},`.length);
    return [
      h('strong', name(key), profile && muted(' in profile ', name(profile))),
      conflicts.includes(key) && h('small', badge('warning', 'Overwrites a later change')),
      before !== null && h('del', showValue(before)),
      after !== null && h('ins', showValue(after)),
    ];
  };
  return h('div.diff', changes.map(lines));
}

/**
 * Shows what a rollback would change, and applies only that. If the settings change meanwhile, shows the new diff.
 *
 * @param {Target} target
 * @param {{ text?: string }} [outdated] The dialog that this one replaces.
 */
async function preview(target, outdated) {
  const { application, mode, revision } = target;
  /** @type {Rollback} */
  const plan = await post('config/rollback', { ...target, dry_run: true, reveal: revealsSecrets() });
  const { changes, conflicts, unavailable } = plan;
  if (!outdated && document.querySelector('dialog')) return;
  const skipped = `${unavailable.join(', ')} cannot be rolled back: the earlier state was not recorded, or an ACL hides it.`;
  if (changes.length === 0) {
    reload();
    return toast(unavailable.length > 0 ? skipped : 'There is nothing to roll back. The settings already have those values.');
  }
  const message = messageField(outdated?.text);
  const force = conflicts.length > 0 || unavailable.length > 0;
  const run = async () => {
    try {
      /** @type {Rollback} */
      const result = await post('config/rollback', { ...target, if_revision: plan.revision, force, message: message.text() });
      return `Rolled back ${plural(changes.length, 'setting')} as revision ${result.revision}.${describeWarnings(result.warnings)}`;
    } catch (error) {
      if (!(error instanceof ApiError && error.body.keys)) throw error;
      await preview(target, { text: message.text() });
      return null;
    }
  };
  confirmAction({
    title: [mode === 'undo' ? 'Undo' : 'Restore', ` revision ${revision} of `, name(application), '?'],
    body: [
      outdated && h('p', badge('warning', 'The settings have changed since the last diff. Nothing was rolled back.')),
      h('p', mode === 'undo' ? 'This reverts the changes of that revision only.' : 'This reverts all changes after that revision.'),
      diff(application, changes, conflicts),
      unavailable.length > 0 && h('p', badge('warning', name(skipped))),
      message.label,
    ],
    note: 'Replicas are notified immediately. The rollback is a new edit, which you can undo.',
    verb: conflicts.length > 0 ? 'Overwrite' : 'Roll back',
    isDangerous: force,
    run,
  });
}
