import { useSyncExternalStore } from "react";

/** A value outside of any component, which components can follow. */
export class Store<T> {
  private readonly listeners = new Set<() => void>();

  constructor(private value: T) {}

  readonly get = (): T => this.value;

  readonly subscribe = (listener: () => void): (() => void) => {
    this.listeners.add(listener);
    return () => this.listeners.delete(listener);
  };

  set(value: T): void {
    this.value = value;
    this.listeners.forEach((listener) => listener());
  }
}

export function useStore<T>(store: Store<T>): T {
  return useSyncExternalStore(store.subscribe, store.get);
}

/** A text that the browser keeps between visits. */
export function remembered(key: string): Store<string> {
  const store = new Store(localStorage.getItem(key) ?? "");
  store.subscribe(() => localStorage.setItem(key, store.get()));
  return store;
}
