// The types that the pages share. Only the type checker reads this file.

import type { Query } from './api.js';
import type { Child } from './dom.js';
import type { Overview } from './responses.js';

export type {
  Application,
  ChangeJson as KeyChange,
  ChildPage,
  Context as SettingsContext,
  Details as SessionDetails,
  Entry as QueueEntry,
  EntryJson as HistoryEntry,
  InstanceJson as Instance,
  Job,
  KeyUse,
  LoadJson as SessionLoad,
  Lock,
  Member,
  NodeDetails,
  Overview,
  Problem,
  Replica,
  RollbackJson as Rollback,
  Run,
  ServiceJson as Service,
  Session,
  SettingJson as Setting,
  SizeJson as SubtreeSize,
} from './responses.js';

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
