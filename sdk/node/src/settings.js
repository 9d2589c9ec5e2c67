// The live settings of an application, with Spring's relaxed keys.

'use strict';

const { QuorateError } = require('./errors.js');
const { View } = require('./views.js');

/** @typedef {{ key: string, value: string | null, raw: string | null, from: string, hidden?: boolean, error?: string }} Setting */

const BOOLEANS = new Map(['true', 'on', 'yes', '1', 'false', 'off', 'no', '0'].map((word, index) => [word, index < 4]));
const UNITS = new Map(Object.entries({ ns: 1e-6, us: 1e-3, ms: 1, '': 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 }));
const BRACKETS = String.raw`\[([^[\]]+)\](?=$|[.[])`;
const KEY_PART = new RegExp(`${BRACKETS}|(?:(?!${BRACKETS})[^.])+`, 'g');
const NOT_RESTORED = 'its placeholders may refer to settings that the new ensemble lacks; restore them, or restart this program';

/** @extends {View<Map<string, Setting>>} */
class Settings extends View {
  static source = {
    route: 'config',
    field: 'settings',
    key: 'key',
    isAtomic: true,
    parse: (/** @type {Setting} */ item) => [JSON.stringify(parts(item.key)), item],
    combine: (/** @type {[string, Setting][]} */ items) => new Map(items),
  };

  /** @type {string | undefined} */
  #ensembleId;
  /**
   * The paths of the contexts that have been empty since the ensemble was replaced.
   * @type {string[]}
   */
  #awaited = [];
  #keepsOldSettings = false;

  get stale() {
    return super.stale || this.#keepsOldSettings;
  }

  /**
   * Keeps the settings of each context until a new, empty ensemble has any there, so that the fallbacks do not return.
   * @protected
   * @param {Map<string, Setting>} state
   * @param {{ ensemble_id: string, contexts: { path: string, empty: boolean }[] }} page
   */
  merge(state, { ensemble_id: ensembleId, contexts }) {
    const empty = contexts.filter((context) => context.empty).map((context) => context.path);
    if (ensembleId === this.#ensembleId) {
      this.#awaited = empty.filter((path) => this.#awaited.includes(path));
    } else {
      // An ensemble that starts with any settings was restored, and applies as a whole.
      this.#awaited = empty.length === contexts.length ? empty : [];
    }
    this.#ensembleId = ensembleId;
    const rank = (/** @type {Setting} */ { from }) => contexts.findIndex(({ path }) => from.startsWith(`${path}/`));
    const lost = [...(this.#awaited.length > 0 ? this.state : [])].filter(([, old]) => this.#awaited.some((path) => old.from.startsWith(`${path}/`)));
    const kept = lost.filter(([key, old]) => {
      const current = state.get(key);
      return !current || rank(old) < rank(current);
    });
    this.#keepsOldSettings = kept.length > 0;
    if (!this.#keepsOldSettings) return state;
    // The sidecar has resolved the placeholders without the kept settings.
    for (const [key, current] of state) {
      if (!current.raw?.includes('${')) continue;
      const old = this.state.get(key);
      state.set(key, old?.raw === current.raw ? old : { ...current, value: null, error: NOT_RESTORED });
    }
    return new Map([...state, ...kept]);
  }

  /** @param {string} key */
  has(key) {
    return this.#find(key) !== undefined;
  }

  /** @type {(key: string, fallback?: string) => string} */
  get(key, fallback) {
    return this.#get(key, fallback, 'text', (text) => text);
  }

  /** @type {(key: string, fallback?: string) => string} */
  getRaw(key, fallback) {
    return this.#get(key, fallback, 'text', (text) => text, 'raw');
  }

  /** @type {(key: string, fallback?: number) => number} */
  getInt(key, fallback) {
    return this.#get(key, fallback, 'an integer below 2^53', (text) => integer(text.replace(/\s/g, '')));
  }

  /** @type {(key: string, fallback?: number) => number} */
  getFloat(key, fallback) {
    return this.#get(key, fallback, 'a number', (text) => (!/[box]/i.test(text) && Number.isFinite(+text) ? +text : undefined));
  }

  /** @type {(key: string, fallback?: boolean) => boolean} */
  getBool(key, fallback) {
    return this.#get(key, fallback, 'true, false, on, off, yes, no, 1 or 0', (text) => BOOLEANS.get(text.trim().toLowerCase()));
  }

  /** @type {(key: string, fallback?: number) => number} */
  getDurationMs(key, fallback) {
    return this.#get(key, fallback, 'a duration such as 10s', (text) => milliseconds(text.trim().toLowerCase()));
  }

  /**
   * A key below a hidden node may be set, so it has a setting without a value.
   * @param {string} key
   * @returns {Setting | undefined}
   */
  #find(key) {
    const wanted = parts(key);
    const setting = this.state.get(JSON.stringify(wanted));
    if (setting) return setting;
    const above = wanted.map((_, length) => this.state.get(JSON.stringify(wanted.slice(0, length)))).find((one) => one?.hidden);
    return above && { ...above, value: null, raw: null, error: `an ACL hides the settings below ${above.key}; grant read access` };
  }

  /**
   * @template T
   * @param {string} key
   * @param {T | undefined} fallback
   * @param {string} expected
   * @param {(text: string) => T | undefined} parse
   * @param {'value' | 'raw'} [field]
   * @returns {T}
   */
  #get(key, fallback, expected, parse, field = 'value') {
    const setting = this.#find(key);
    const isUnset = !setting || (expected !== 'text' && setting.value?.trim() === '');
    if (isUnset && fallback !== undefined) return fallback;
    if (isUnset) throw new QuorateError('not_found', `the setting ${key} of ${this.name} is not set`);
    const text = setting[field];
    const value = text === null ? undefined : parse(text);
    if (value !== undefined) return value;
    // The value can be a secret.
    throw new QuorateError('invalid', `invalid value for ${key} (${setting.from}): ${setting.error ?? `expected ${expected}`}`);
  }
}

/**
 * Splits a key, and normalizes the parts that are not in brackets. As in Rust, a final sigma has no special form.
 * @param {string} key
 */
function parts(key) {
  return [...key.matchAll(KEY_PART)].map((part) => part[1] ?? part[0].replace(/[-_]/g, '').replaceAll('Σ', 'σ').toLowerCase());
}

/** @param {string} text */
function integer(text) {
  const [, minus, hex, decimal, unit = 'B'] = /^(-?)(?:(?:0[xX]|#)([\da-fA-F]+)|\+?(\d+)([KMGT]?B)?)$/.exec(text) ?? [];
  const value = hex ? parseInt(hex, 16) : Number(decimal) * 1024 ** 'BKMGT'.indexOf(unit[0]);
  return Number.isSafeInteger(value) ? (minus ? 0 - value : value) : undefined;
}

/** @param {string} text */
function milliseconds(text) {
  const simple = /^\+?(\d+)([a-z]*)$/.exec(text);
  const unit = simple && UNITS.get(simple[2]);
  if (unit) return Number(simple[1]) * unit;
  const iso = /^\+?p(?=.)(?:(\d+)d)?(?:t(?=.)(?:(\d+)h)?(?:(\d+)m)?(?:(\d+(?:\.\d*)?)s)?)?$/.exec(text.replace(',', '.'));
  return iso ? [...'dhms'].reduce((sum, name, index) => sum + Number(iso[index + 1] ?? 0) * Number(UNITS.get(name)), 0) : undefined;
}

exports.Settings = Settings;
