import { expect, test } from "@playwright/test";
import { ERROR_COOKIE, linkAt, providerError, readLink } from "../../src/account/links";
import { changedHost, proxyProblem } from "../../src/api/proxy";

const token = "0a".repeat(32);

test("a link survives a line break anywhere, and is refused if its token is cut", () => {
  const text = `user=ada&token=${token}`;
  for (let at = 0; at < text.length; at++) {
    expect(readLink(`#${text.slice(0, at)}%20${text.slice(at)}`)).toEqual({ token, user: "ada" });
    expect(readLink(`#${text.slice(0, at)}`)).toBeUndefined();
  }
  expect(linkAt("https://vms.example", `https://10.0.0.1:7400/welcome#${text}`)).toBe(
    `https://vms.example/welcome#${text}`,
  );
});

test("the provider's reason is read from its own cookie only", () => {
  const cookie = `${ERROR_COOKIE}=${Buffer.from("Zugriff für <b>").toString("hex")}`;
  expect(providerError(`a=1; ${cookie}; b=2`)).toBe("Zugriff für <b>");
  expect(providerError(`x${cookie}`)).toBe("");
});

test("only passing failures of a proxy are retried", () => {
  expect([400, 403, 408, 413, 429, 502, 504].filter((status) => proxyProblem(status).retryable)).toEqual([
    408, 429, 502, 504,
  ]);
  expect(changedHost("vms.example:8443", "vms.example")).toContain("Host");
  expect(changedHost("vms.example", "VMS.example")).toBeUndefined();
});
