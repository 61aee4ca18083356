// The state of a view is in its URL.

import { useEffect, useState } from "react";
import { useParams, useSearchParams } from "wouter";
import type { Kind } from "./api/types";

/** A parameter of the query string. Setting it adds no step to the history, and goes back to the first page. */
export function useParam(name: string, fallback = ""): [string, (value: string) => void] {
  const [params, setParams] = useSearchParams();
  const set = (value: string): void => {
    const next = new URLSearchParams(location.search);
    next.delete("page");
    if (value === fallback) next.delete(name);
    else next.set(name, value);
    setParams(next, { replace: true });
  };
  return [params.get(name) ?? fallback, set];
}

/** The value once it has not changed for a while. */
export function useSettled<T>(value: T, delayMs: number): T {
  const [settled, setSettled] = useState(value);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(value), delayMs);
    return () => clearTimeout(timer);
  }, [value, delayMs]);
  return settled;
}

const PAGES: Partial<Record<Kind, string>> = {
  Vm: "/vms",
  Host: "/hosts",
  Pool: "/pools",
  Network: "/networks",
  RecoveryPlan: "/recovery",
  Source: "/sources",
};

/** The page of an object, if its kind has one. */
export const pathOf = (kind: Kind, name: string): string | undefined =>
  PAGES[kind] && `${PAGES[kind]}/${encodeURIComponent(name)}`;

/** The parts of the URL that name an object and its tab. */
export function useRoute(): { name: string; tab?: string } {
  const { name = "", tab } = useParams<{ name?: string; tab?: string }>();
  return { name, tab };
}

export const manualUrl = (page: string): string => `/docs/${page}.html`;
