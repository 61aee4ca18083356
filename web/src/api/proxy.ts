// Explains the failures that a reverse proxy causes.

import type { Schema } from "./types";

export type Problem = Pick<Schema["Problem"], "code" | "detail" | "retryable" | "field">;

/** For a response that has no problem in its body, as those of a proxy. */
export function proxyProblem(status: number): Problem {
  if (status === 413) {
    const detail = "a proxy refused the request as too large (status 413); in nginx, raise client_max_body_size";
    return { code: "too_large", detail, retryable: false };
  }
  const retryable = status >= 500 || status === 408 || status === 429;
  return { code: "unavailable", detail: `the server responded with status ${status}`, retryable };
}

/** Why the controller refuses websockets, if the Host header that it has `received` is not the one that was `sent`. */
export function changedHost(sent: string, received?: string | null): string | undefined {
  if (!received || received.toLowerCase() === sent) return undefined;
  return `the controller refused the console (status 403), because a proxy changes the Host header to ${received}; in nginx, add “proxy_set_header Host $http_host”`;
}

export const NO_WEBSOCKETS = "the websocket cannot be opened; a proxy must pass on the Upgrade and Connection headers";
