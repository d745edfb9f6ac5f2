/**
 * The only module that sends requests to the server. It adds the token, parses error responses, and tracks whether the
 * server is reachable and the login is still valid.
 */
import { signal } from "@preact/signals";
import { CERTAIN, combined, doubtIn, type Doubt } from "../model/doubt";
import { withoutFragileName } from "../model/finding";
import { at } from "../root";
import { expireSession, learnRole, session, visit } from "../state/session";

export const BASE = at("/api/v5");

/** An error response from the server. */
export class Refusal extends Error {
  constructor(
    readonly status: number,
    readonly code: string,
    override readonly message: string,
    readonly retryAfter?: number,
  ) {
    super(message);
  }
}

/** The request got no response, or only a gateway error (502 or 504) from a proxy. */
export class Unreachable extends Error {
  constructor(
    message: string,
    /** True if only this request timed out; the server may still be reachable. */
    readonly slow = false,
    /** True if the request was a change, which may have been made. */
    readonly isWrite = false,
  ) {
    super(message);
  }
}

/** Whether the server is reachable. False after a request gets no response, until another one does. */
export const online = signal(true);
/** Incremented when the user clicks "Try again", which makes all polls refresh. */
export const retryTick = signal(0);

/** The number of this tab's successful changes. An answer that any change can outdate has it among its keys. */
export const writes = signal(0);

const doubts = new WeakMap<AbortSignal, Doubt>();

/** The doubts about all answers to requests with this signal since the last call. */
export function takeDoubt(of: AbortSignal): Doubt {
  const doubt = doubts.get(of) ?? CERTAIN;
  doubts.delete(of);
  return doubt;
}

/** Timeout of each request. The server's longest wait is 10 s, for a connection test. */
const TIMEOUT_MS = 15_000;
/** Timeout of a download or upload, which may be large and wait for a silent node. */
const FILE_TIMEOUT_MS = 120_000;

/** The header with the caller's present role. */
const ROLE = "x-spanmq-role";

interface Options {
  method?: "GET" | "POST" | "PUT" | "DELETE";
  body?: unknown;
  query?: Record<string, string | number | boolean | undefined>;
  headers?: Record<string, string>;
  signal?: AbortSignal;
  /** Sends no token, as for a login request. A 401 then does not mean that the session has expired. */
  anonymous?: boolean;
  /** Settles even if the page has passed to another person. */
  outlastsVisit?: boolean;
  onHeaders?: (headers: Headers) => void;
  /** Returns the body of a successful response as a `Blob`. */
  file?: boolean;
}

export function urlOf(given: string, query?: Options["query"]): string {
  const { path, name } = withoutFragileName(given);
  const search = new URLSearchParams();
  for (const [key, value] of Object.entries({ ...query, path_name: name })) {
    if (value !== undefined && value !== "") search.set(key, String(value));
  }
  const text = search.toString();
  return BASE + path + (text ? `?${text}` : "");
}

/**
 * Sends a request. If the page passes to another person meanwhile, the promise never settles, so that no result is
 * shown to them and no further step runs with their token.
 */
export function call<T>(path: string, options: Options = {}): Promise<T> {
  const asker = visit.peek();
  return send<T>(path, options).finally(() => (options.anonymous || options.outlastsVisit || visit.peek() === asker ? undefined : new Promise(() => undefined)));
}

async function send<T>(path: string, options: Options): Promise<T> {
  const headers: Record<string, string> = { accept: "application/json", ...options.headers };
  const token = session.value?.token;
  if (token && !options.anonymous) headers["authorization"] = `Bearer ${token}`;
  const form = options.body instanceof FormData ? options.body : null;
  if (options.body !== undefined && !form) headers["content-type"] = "application/json";
  const limit = AbortSignal.timeout(options.file || form ? FILE_TIMEOUT_MS : TIMEOUT_MS);
  const isWrite = (options.method ?? "GET") !== "GET";
  let response: Response;
  let text = "";
  let file: Blob | undefined;
  try {
    response = await fetch(urlOf(path, options.query), {
      method: options.method ?? "GET",
      headers,
      body: form || options.body === undefined ? form : JSON.stringify(options.body),
      credentials: "omit",
      cache: "no-store",
      redirect: "error",
      signal: options.signal ? AbortSignal.any([options.signal, limit]) : limit,
    });
    if (options.file && response.ok) file = await response.blob();
    else text = await response.text();
  } catch (error) {
    if (options.signal?.aborted) throw error;
    // Writes and connection tests can be slow on a reachable server, so their timeouts do not mark it offline.
    const slow = limit.aborted && isWrite;
    if (!slow) online.value = false;
    throw new Unreachable(String(error), slow, isWrite);
  }
  if (response.status === 502 || response.status === 504) {
    online.value = false;
    throw new Unreachable(`HTTP ${response.status}`, false, isWrite);
  }
  online.value = true;
  learnRole(token, response.headers.get(ROLE));
  options.onHeaders?.(response.headers);
  if (options.signal) doubts.set(options.signal, combined([takeDoubt(options.signal), doubtIn(response.headers)]));
  if (isWrite && response.ok) writes.value += 1;
  const body = file ?? parse(text);
  if (response.ok) return body as T;
  const refusal = refusalOf(response, body, text);
  if (response.status === 401 && !options.anonymous && session.value?.token === token) {
    expireSession();
  }
  throw refusal;
}

export async function download(path: string): Promise<{ name: string; content: Blob; missing: string[] }> {
  let headers = new Headers();
  const content = await call<Blob>(path, { file: true, headers: { accept: "*/*" }, onHeaders: (got) => (headers = got) });
  const name = /filename="(.+?)"/.exec(headers.get("content-disposition") ?? "")?.[1] ?? "spanmq";
  return { name, content, missing: [...doubtIn(headers).missing] };
}

function parse(text: string): unknown {
  if (text === "") return undefined;
  try {
    return JSON.parse(text);
  } catch {
    return text;
  }
}

function refusalOf(response: Response, body: unknown, text: string): Refusal {
  const object = (typeof body === "object" && body !== null ? body : {}) as Record<string, unknown>;
  const message = object["message"];
  const after = Number(response.headers.get("retry-after") ?? Number.NaN);
  return new Refusal(
    response.status,
    object["outcome"] === "unknown" ? "OUTCOME_UNKNOWN" : typeof object["code"] === "string" ? object["code"] : `HTTP_${response.status}`,
    typeof message === "string" ? message : message === undefined ? text.slice(0, 300) : JSON.stringify(message),
    Number.isFinite(after) ? after : undefined,
  );
}

export function retryNow(): void {
  retryTick.value += 1;
}

/** Opens an event stream and returns a reader of its text chunks. Abort `signal` to close it. */
export async function stream(path: string, signal: AbortSignal, body?: unknown): Promise<ReadableStreamDefaultReader<string>> {
  const token = session.peek()?.token;
  const response = await fetch(urlOf(path), {
    ...(body === undefined ? {} : { method: "POST", body: JSON.stringify(body) }),
    headers: { accept: "text/event-stream", "content-type": "application/json", ...(token ? { authorization: `Bearer ${token}` } : {}) },
    credentials: "omit",
    cache: "no-store",
    redirect: "error",
    signal,
  });
  learnRole(token, response.headers.get(ROLE));
  if (!response.ok || !response.body) {
    const text = await response.text();
    throw refusalOf(response, parse(text), text);
  }
  return response.body.pipeThrough(new TextDecoderStream()).getReader();
}
