// The types that the pages share, and the parts of the API's responses that they use. Only the type checker reads this file.

import type { Query } from './api.js';
import type { Child } from './dom.js';

/** Sends a GET request for the current page. The page is loaded again when the first blocking read that it sent changes. */
export type Read = (route: string, query?: Query) => Promise<any>;

export interface Context {
  /** The parameters in the URL. */
  query: Record<string, string>;
  read: Read;
  overview: Promise<Overview>;
}

/** Draws a page from the data that it has loaded. It is called every second, and when local state changes. */
export type View = () => Child;

export interface Problem {
  kind: 'fault' | 'warning';
  area: 'ensemble' | 'locks' | 'jobs' | 'services' | 'settings' | 'tasks';
  at: string | null;
  what: string;
  next: string;
  since_ms: number | null;
}

export interface Member {
  id: number;
  address: string;
  voter: boolean;
  role: string | null;
  up: boolean | null;
  ready: boolean | null;
  behind: number | null;
  trouble: string | null;
  version: string | null;
  disk_free_bytes: number | null;
}

export interface Overview {
  clock_ms: number;
  stale_ms: number;
  version: string;
  ensemble_id: string;
  identity: string;
  member: number | null;
  ready: boolean;
  leader: number | null;
  may_fail: number | null;
  zxid: number;
  members: Member[];
  counts: Record<string, number | null>;
  problems: Problem[];
  problem_count: number;
  unchecked: { area: string; reason: string }[];
}

export interface Service {
  name: string;
  up: number;
  instances: number;
}

export interface Instance {
  service: string;
  id: string;
  address: string | null;
  port: number | null;
  status: string;
  reason: string | null;
  zone: string | null;
  weight: number;
  tags: string[];
  metadata: Record<string, string>;
}

export interface QueueEntry {
  token: number;
  holds: boolean;
  access: 'exclusive' | 'shared' | 'permits';
  permits: number | null;
  name: string | null;
  host: string | null;
  pid: number | null;
  task: string | null;
  session: string | null;
  node: string;
  since_ms: number;
}

export interface Lock {
  path: string;
  kind: string;
  problem: Problem | null;
  holders: number;
  waiters: number;
  queue: QueueEntry[];
}

export interface Run {
  due_ms: number;
  started_ms: number | null;
  duration_ms: number | null;
  replica: string;
  token: number;
  outcome: string;
  error: string | null;
}

export interface Job {
  path: string;
  schedule: string | null;
  state: string;
  problem: Problem | null;
  paused_since_ms: number | null;
  next_run_ms: number | null;
  runs: Run[];
}

export interface Session {
  id: string;
  client_name: string;
  identity: string | null;
  address: string | null;
  member: number;
  timeout_ms: number;
  crash_detection: boolean | null;
  held: number;
  awaited: number;
  instances: number;
}

export interface SessionDetails {
  session: Session | null;
  locks: { path: string; kind: string; holds: boolean; position: number; token: number; since_ms: number }[];
  instances: { service: string; id: string }[];
  nodes: string[];
}

export interface SessionLoad {
  id: string;
  member: number;
  client_name: string;
  identity: string;
  address: string | null;
  requests_per_second: number;
  received_bytes_per_second: number;
  sent_bytes_per_second: number;
  watches: number;
  ephemerals: number;
  ephemeral_bytes: number;
}

export interface SubtreeSize {
  path: string;
  nodes: number;
  data_bytes: number;
  memory_bytes: number;
  children: number;
}

export interface Application {
  name: string;
  profiles: string[];
  replicas: number;
  pending: number;
  rejected: number;
}

export interface Setting {
  key: string;
  value: string | null;
  raw: string | null;
  from: string;
  masked?: boolean;
}

export interface SettingsContext {
  path: string;
  application: string;
  profile: string | null;
  settings: { key: string; value: string; overridden: boolean; masked?: boolean }[];
}

export interface KeyChange {
  context: string;
  key: string;
  before: string | null;
  after: string | null;
  masked: boolean;
}

export interface HistoryEntry {
  revision: number;
  time_ms: number | null;
  author: string | null;
  message: string | null;
  direct: boolean;
  complete: boolean;
  undoes: number | null;
  restores: number | null;
  changes: KeyChange[];
}

export interface Rollback {
  revision: number;
  changes: KeyChange[];
  conflicts: string[];
  unavailable: string[];
  warnings: string[];
}

export interface Replica {
  profiles: string[];
  host: string;
  pid: number;
  session: string;
  revision: number;
  state: 'applied' | 'pending' | 'rejected';
  rejected: { prefix: string; applied_revision: number; reason: string }[];
}

export interface NodeDetails {
  data: string | null;
  masked?: boolean;
  stat: Record<'czxid' | 'mzxid' | 'ctime_ms' | 'mtime_ms' | 'data_length' | 'num_children', number> & { ephemeral_owner: string | null };
  acl: { scheme: string; id: string; permissions: string[] }[] | null;
  lock: string | null;
}

export interface ChildPage {
  children: { name: string; children: number | null }[];
  partial: boolean;
  total: number;
  next: string | null;
}
