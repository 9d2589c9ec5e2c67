// Formats names, numbers and times as text.

const NUMBER = new Intl.NumberFormat('en');

let clockOffsetMs = 0;

/**
 * Aligns `now` with the server, so that a wrong clock in the browser does not distort durations.
 *
 * @param {number} serverMs
 */
export function setClock(serverMs) {
  const offset = serverMs - Date.now();
  // Smaller differences are network latency, and would make durations jump back and forth.
  if (Math.abs(offset - clockOffsetMs) > 2000) clockOffsetMs = offset;
}

export function now() {
  return Date.now() + clockOffsetMs;
}

/**
 * Replaces control characters, direction marks and other invisible characters with escapes such as `\u202e`.
 *
 * @param {string} text
 */
export function escapeInvisible(text) {
  return text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (character) => {
    const code = /** @type {number} */ (character.codePointAt(0)).toString(16).padStart(4, '0');
    return character === '\n' ? '\\n' : code.length > 4 ? `\\u{${code}}` : `\\u${code}`;
  });
}

/** @param {number} value */
export function number(value) {
  return NUMBER.format(value);
}

/**
 * @param {number} count
 * @param {string} singular
 * @param {string} [other]
 */
export function plural(count, singular, other = `${singular}s`) {
  return `${number(count)} ${count === 1 ? singular : other}`;
}

/** @param {number} ms */
export function duration(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  if (seconds < 60) return `${seconds} s`;
  if (minutes < 60) return `${minutes} min`;
  if (hours < 48) return minutes % 60 ? `${hours} h ${minutes % 60} min` : `${hours} h`;
  return `${Math.floor(hours / 24)} days`;
}

/** @param {number} count */
export function bytes(count) {
  const units = ['KiB', 'MiB', 'GiB', 'TiB'];
  const power = Math.min(units.length, Math.floor(Math.log2(Math.max(1, count)) / 10));
  return power === 0 ? plural(count, 'byte') : `${(count / 1024 ** power).toFixed(1)} ${units[power - 1]}`;
}

/** @param {string} text */
export function capitalize(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}
