// Sends requests to the REST API, and turns its problems into errors.

import { QueryClient } from "@tanstack/react-query";
import createClient from "openapi-fetch";
import { Store } from "../store";
import { proxyProblem, type Problem } from "./proxy";
import type { paths } from "./schema";
import type { Kind, Schema } from "./types";

/** Further tries of a read that has failed for a passing reason. After them the page shows the error. */
const READ_RETRIES = 2;
/** How long the data of a page that was left are kept. Short, so that searches do not pile up in memory. */
const CACHE_MS = 60_000;

export class ApiError extends Error {
  constructor(readonly problem: Problem) {
    super(problem.detail);
  }
}

/** The kinds whose changes make a query stale. A `costly` one is read again less often. */
interface QueryMeta extends Record<string, unknown> {
  kinds: Kind[];
  costly?: boolean;
}

declare module "@tanstack/react-query" {
  interface Register {
    queryMeta: QueryMeta;
  }
}

/** Set by any response that says so. The login then opens over the page, which keeps its forms. */
export const isLoggedOut = new Store(false);

/** Behind `dunlin portal` the command has the identity, and the browser can neither log in nor out. */
export const isProxied = location.protocol === "http:";

export const api = createClient<paths>();

export const queries = new QueryClient({
  defaultOptions: {
    queries: {
      gcTime: CACHE_MS,
      networkMode: "always",
      refetchOnWindowFocus: false,
      retry: (failures, error) => failures < READ_RETRIES && isPassing(error),
    },
  },
});

export const isPassing = (error: unknown): boolean => error instanceof ApiError && error.problem.retryable;

export const hasCode = (error: unknown, code: Schema["ErrorCode"]): boolean =>
  error instanceof ApiError && error.problem.code === code;

export const messageOf = (error: unknown): string => (error instanceof Error ? error.message : String(error));

const unavailable = (detail: string): ApiError => new ApiError({ code: "unavailable", detail, retryable: true });

/** The body of a successful response. Everything else is thrown as an `ApiError`. */
export async function result<T>(request: Promise<{ data?: T; error?: unknown; response: Response }>): Promise<T> {
  const { data, error, response } = await request.catch((cause: unknown) => {
    throw cause instanceof TypeError ? unavailable("the controller cannot be reached") : cause;
  });
  if (response.ok) return data as T;
  if (response.status === 401) isLoggedOut.set(true);
  const isProblem = typeof error === "object" && error !== null && "code" in error;
  throw new ApiError(isProblem ? (error as Problem) : proxyProblem(response.status));
}
