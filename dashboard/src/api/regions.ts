/** The response types for devices that change region, and for the logins that a cluster copies. */

export interface Region {
  /** Client ID prefixes. An empty one selects all clients. */
  clients?: string[];
  logins_from?: string;
}

export interface RegionStatus {
  state: string;
  lag_ms: number;
  pending: number;
  overflows: number;
  /** Present if this cluster copies the logins of the link's remote. */
  logins?: { copies: number; compared_ago_ms: number | null; conflicts: number; conflict_names: string[] };
}

/** A record that is read-only here if it is a copy. */
export interface Copyable {
  /** The name of the cluster that manages the record. */
  copied_from?: string;
}

/** Where a client has gone, and when. */
export interface Departure {
  region: string;
  at: string;
}

/** Reads a departure from the 404 message of `GET /clients/{id}`, the only report about a client without a session. */
export function departureIn(message: string, id: string): Departure | undefined {
  const start = `Client not found: ${id}`;
  const [, region, at] = /^; it has left for region (.+) at (\S+)$/.exec(message.startsWith(start) ? message.slice(start.length) : "") ?? [];
  return region && at ? { region, at } : undefined;
}
