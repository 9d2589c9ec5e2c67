// Sends requests to the sidecar, with the credentials of the environment.

'use strict';

const { readFileSync } = require('node:fs');
const http = require('node:http');
const https = require('node:https');
const { clearTimeout, setTimeout } = require('node:timers');
const { createSecureContext } = require('node:tls');
const { Addresses } = require('./addresses.js');
const { callLater } = require('./callbacks.js');
const { QuorateError, hasCode, messageOf } = require('./errors.js');
const { rejectMisspellings } = require('./spelling.js');
const { now, onAbort, pause } = require('./waiting.js');

/** @import { ClientOptions } from '../index.js' */

const WARNING_INTERVAL_MS = 10_000;
/** `autoSelectFamily` skips a silent address of a host name, also within one family. An application can turn its default off. */
const AGENT_OPTIONS = { keepAlive: true, autoSelectFamily: true };

class Sidecar {
  #base;
  #agent;
  #addresses = new Addresses();
  #authorization;
  #hasTokenFile;
  #onWarning;
  /** @type {Map<string, number>} */
  #warnedAt = new Map();

  /** @param {ClientOptions} options */
  constructor(options) {
    rejectMisspellings('QUORATE_NAMESPACE');
    if (options.address === undefined) rejectMisspellings('QUORATE_HTTP');
    const { address = variable('HTTP') ?? '127.0.0.1:7601' } = options;
    const { tlsCa = variable('TLS_CA'), tlsCert = variable('TLS_CERT'), tlsKey = variable('TLS_KEY') } = options;
    const { token = variable('TOKEN'), tokenFile = options.token ? undefined : variable('TOKEN_FILE') } = options;
    const user = variable('AUTH');
    // Ignoring it would give this process other locks than a Rust process with the same environment.
    if (variable('NAMESPACE')) {
      throw new TypeError('cannot use QUORATE_NAMESPACE: the HTTP API has no namespaces; unset it, and use absolute lock paths');
    }
    this.#base = parseAddress(address);
    const isTls = this.#base.protocol === 'https:';
    if ((token || tokenFile || user) && !isTls && !/^(localhost|127(\.\d+){3}|\[::1\])$/.test(this.#base.hostname)) {
      throw new TypeError(`cannot send credentials to ${this.#base.origin} in plaintext; use an https:// address`);
    }
    this.#hasTokenFile = Boolean(tokenFile);
    this.#authorization = () => {
      // An asynchronous read could wait behind the application's work in the thread pool.
      if (tokenFile) return bearer(readFileSync(tokenFile, 'utf8'));
      return token ? bearer(token) : user && `Basic ${Buffer.from(user).toString('base64')}`;
    };
    this.#authorization();
    // The number of sockets is unlimited, so a renewal never waits behind other requests.
    this.#agent = isTls ? tlsAgent(tlsCa, tlsCert, tlsKey) : new http.Agent(AGENT_OPTIONS);
    this.#onWarning = options.onWarning ?? ((/** @type {string} */ message) => console.warn(`quorate: ${message}`));
  }

  /**
   * Sends one request, which is a POST if it has a body.
   * @param {string} route
   * @param {object | undefined} body
   * @param {number} timeoutMs
   * @param {AbortSignal} signal
   * @param {{ isShared?: boolean, isRenewal?: boolean }} [kind] a shared request does not keep the process alive
   * @returns {Promise<any>}
   */
  async request(route, body, timeoutMs, signal, { isShared = false, isRenewal = false } = {}) {
    const payload = body && JSON.stringify(body);
    /** @type {http.ClientRequest | undefined} */
    let request;
    let isUnverified = false;
    let status, text = '';
    const stop = (/** @type {unknown} */ reason) => request?.destroy(new Error(messageOf(reason)));
    const timer = setTimeout(() => stop(`timed out after ${Math.round(timeoutMs)} ms`), timeoutMs).unref();
    const unsubscribe = onAbort(signal, () => stop(signal.reason));
    try {
      signal.throwIfAborted();
      const authorization = this.#authorization();
      const headers = { 'content-type': 'application/json', ...(authorization && { authorization }) };
      const protocol = this.#agent instanceof https.Agent ? https : http;
      const acceptsKnown = () => {
        if (protocol === https) return true;
        // Without TLS, nothing rejects another server at an outdated address. It gets only a renewal, which it cannot grant.
        if (!request || !isRenewal) return false;
        request.shouldKeepAlive = false;
        isUnverified = true;
        return true;
      };
      const lookup = this.#addresses.lookup(acceptsKnown, () => request?.socket?.connecting && stop('its address has changed'));
      request = protocol.request(new URL(route, this.#base), { method: body ? 'POST' : 'GET', headers, agent: this.#agent, lookup });
      if (isShared) request.on('socket', (socket) => socket.unref());
      /** @type {http.IncomingMessage} */
      const response = await new Promise((resolve, reject) => {
        request?.on('error', reject).on('response', (incoming) => {
          incoming.setEncoding('utf8').on('data', (chunk) => text += chunk).on('error', reject).on('end', () => resolve(incoming));
        }).end(payload);
      });
      status = Number(response.statusCode);
    } catch (cause) {
      throw this.noResponse(route, cause, !request || Reflect.get(Object(cause), 'code') === 'ECONNREFUSED' ? 'unreachable' : 'outcome_unknown');
    } finally {
      clearTimeout(timer);
      unsubscribe();
    }
    const reply = this.#parse(status, text);
    // Another sidecar at a last known address does not know the locks either.
    if (isUnverified) reply.failed = reply.failed.filter((/** @type {any} */ { error }) => error.reason !== 'unknown');
    return reply;
  }

  /**
   * @param {string} route
   * @param {unknown} cause
   * @param {'unreachable' | 'outcome_unknown'} code
   */
  noResponse(route, cause, code) {
    const isLocal = ['127.0.0.1', '[::1]', 'localhost'].includes(this.#base.hostname);
    const hint = isLocal && code === 'unreachable' ? '; for development, start a local ensemble with `quorate dev`' : '';
    return new QuorateError(code, `no response to ${route.split('?')[0]} from ${this.#base.origin}: ${messageOf(cause)}${hint}`, { cause });
  }

  tooOld() {
    return new QuorateError('invalid', `the server at ${this.#base.origin} is not a sidecar of version 0.10.0 or later; upgrade the sidecar first`);
  }

  /**
   * Whether the same request may succeed later. A token file can be rotated meanwhile.
   * @param {unknown} error
   */
  isTemporary(error) {
    const isRotating = this.#hasTokenFile && hasCode(error, 'unauthenticated');
    return isRotating || hasCode(error, 'unreachable', 'outcome_unknown', 'unavailable', 'limit');
  }

  /**
   * Repeats `attempt` after temporary failures, until the time is up or the signal aborts.
   * @template T
   * @param {number} withinMs
   * @param {AbortSignal} signal
   * @param {() => Promise<T>} attempt
   * @returns {Promise<T>}
   */
  async retry(withinMs, signal, attempt) {
    const end = now() + withinMs;
    for (let failures = 0; ; failures++) {
      try {
        return await attempt();
      } catch (error) {
        if (!this.isTemporary(error) || signal.aborted || now() >= end) throw error;
        await this.backOff(error, failures, signal);
      }
    }
  }

  /**
   * Waits before a retry.
   * @param {unknown} error
   * @param {number} failures
   * @param {AbortSignal} signal
   */
  async backOff(error, failures, signal) {
    if (!signal.aborted) await pause(this.retryDelayMs(error, failures), signal);
  }

  /**
   * Reports a failure, and returns the pause. It stays short, because a lock must be renewed soon after its sidecar has restarted.
   * @param {unknown} error
   * @param {number} failures
   */
  retryDelayMs(error, failures) {
    // A single failure is ordinary, for example on a connection that the sidecar has closed.
    if (failures > 0) this.warn(error instanceof QuorateError ? error.code : 'retry', `retrying: ${messageOf(error)}`);
    return Math.min(50 * 2 ** failures, hasCode(error, 'limit', 'forbidden') ? 1000 : 250) * (1 - Math.random() / 2);
  }

  /**
   * Reports at most one warning per topic and interval, because an outage affects all requests alike.
   * @param {string} topic
   * @param {string} message
   */
  warn(topic, message) {
    if (now() - (this.#warnedAt.get(topic) ?? -Infinity) < WARNING_INTERVAL_MS) return;
    this.#warnedAt.set(topic, now());
    const onWarning = this.#onWarning;
    callLater(() => onWarning(message), (error) => process.emitWarning(`quorate: ${message} (onWarning failed: ${messageOf(error)})`));
  }

  close() {
    this.#agent.destroy();
  }

  /**
   * @param {number} status
   * @param {string} text
   */
  #parse(status, text) {
    let reply;
    try {
      reply = JSON.parse(text);
    } catch {
      reply = undefined;
    }
    if (status === 200 && reply) return reply;
    if (reply?.code && reply.error) throw new QuorateError(reply.code, reply.error, { reason: reply.reason });
    const message = `unexpected response ${status} from ${this.#base.origin}; check that this is the sidecar's --http-addr`;
    // Without a length, only the unfinished JSON shows that the connection broke.
    const isCutOff = status === 200 && (text === '' || text.startsWith('{'));
    throw new QuorateError(status >= 500 || isCutOff ? 'outcome_unknown' : 'invalid', message);
  }
}

/**
 * Reads an environment variable, without the whitespace and quotes that environment files leave in it.
 * @param {string} name the name without `QUORATE_`
 */
function variable(name) {
  return process.env[`QUORATE_${name}`]?.trim().replace(/^(["'])(.*)\1$/s, '$2') || undefined;
}

/**
 * Rejects a fencing token that `JSON.parse` may have rounded. No ensemble reaches one before the year 2242.
 * @param {number} token
 */
function exact(token) {
  if (Number.isSafeInteger(token)) return token;
  throw new QuorateError('invalid', `invalid fencing token ${token}: expected an integer below 2^53`);
}

/** @param {string} address */
function parseAddress(address) {
  const text = address.includes('://') ? address : `http://${address}`;
  const url = URL.parse(text);
  if (url && /^https?:$/.test(url.protocol) && url.href === `${url.origin}/`) return new URL('/api/v1/', url);
  // The value could contain a password.
  throw new TypeError('invalid address or QUORATE_HTTP: expected HOST:PORT, http://HOST:PORT or https://HOST:PORT');
}

/** @param {string} token */
function bearer(token) {
  if (/^[!-~]+$/.test(token.trim())) return `Bearer ${token.trim()}`;
  throw new TypeError('invalid token: expected printable ASCII characters without spaces');
}

/**
 * Returns an agent that reads the files for each connection, so that they can be renewed.
 * @param {...(string | undefined)} files the CA, the certificate and its key
 */
function tlsAgent(...files) {
  if (!files[1] !== !files[2]) throw new TypeError('cannot load the client certificate: set both QUORATE_TLS_CERT and QUORATE_TLS_KEY');
  const load = () => {
    const [ca, cert, key] = files.map((file) => file && readFileSync(file));
    return createSecureContext({ ca, cert, key });
  };
  load();
  // A resumed TLS session would keep the previous certificate.
  const agent = new https.Agent({ ...AGENT_OPTIONS, maxCachedSessions: 0 });
  const connect = agent.createConnection.bind(agent);
  // A copy, because the agent pools a connection by its options, and would not reuse one that has its own context.
  agent.createConnection = (options, callback) => connect(Object.assign({}, options, { secureContext: load() }), callback);
  return agent;
}

exports.Sidecar = Sidecar;
exports.variable = variable;
exports.exact = exact;
