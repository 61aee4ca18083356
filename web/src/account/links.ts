// What reaches the login from outside: a login link, and the reason why an identity provider has refused.

export const WELCOME_PATH = "/welcome";
export const ERROR_COOKIE = "__Host-dunlin-login-error";

/** Without a user it is the link of the first admin. */
export function readLink(fragment: string): { token: string; user?: string } | undefined {
  const parts = new URLSearchParams(fragment.replace(/^#|%20|\s/g, ""));
  const token = parts.get("token") ?? "";
  return /^[0-9a-f]{64}$/.test(token) ? { token, user: parts.get("user") ?? undefined } : undefined;
}

/** The same link at another address. A controller knows only its own, and not that of a proxy. */
export const linkAt = (origin: string, url: string): string => origin + WELCOME_PATH + new URL(url).hash;

export function providerError(cookies: string): string {
  const hex = new RegExp(`(?:^|; )${ERROR_COOKIE}=([0-9a-f]+)`).exec(cookies)?.[1];
  return new TextDecoder().decode(Uint8Array.from(hex?.match(/../g) ?? [], (byte) => parseInt(byte, 16)));
}
