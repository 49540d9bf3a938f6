// Live collections of objects. Components that show the same objects share one watch.

import { useLayoutEffect, useMemo } from "preact/hooks";
import type { Health } from "../model/health.ts";
import { isClusterScoped, type Kind } from "../model/kinds.ts";
import { Signal, useRender } from "../signal.ts";
import type { Problem } from "./http.ts";
import { openStream } from "./socket.ts";

/** Watches that no component uses stay open for a while, so that going back is instant. */
const UNUSED_MAX = 16;
const UNUSED_MS = 60_000;
/** The kinds whose lists omit the objects, because they are many or large. */
const CELLS_ONLY: Kind[] = ["Pod", "ConfigMap", "Secret", "Build"];

export interface Item<T = unknown> {
  kind: Kind;
  uid: string;
  name: string;
  /** Empty for a cluster-scoped kind. */
  namespace: string;
  /** The creation time in Unix seconds. */
  created: number;
  labels: Record<string, string>;
  /** `Kind/name` of its controller. */
  owner?: string;
  /** The columns of `bossctl get -o wide`. */
  cells: Record<string, string>;
  /** Null for a kind without a state. `healthOf` also applies its deadline. */
  health?: Health | null;
  /** Absent in lists of the kinds in CELLS_ONLY. */
  object?: T;
}

interface Data {
  reset?: boolean;
  columns?: string[];
  rows?: (Omit<Item, "kind" | "cells"> & { cells: string[] })[];
  deleted?: string[];
  synced?: boolean;
  stale?: string;
}

export interface Selection {
  namespace?: string;
  name?: string;
  fields?: string;
}

/** Why the data on the page may be out of date; empty while it is current. */
export const staleness = new Signal("");

const collections = new Map<string, Collection>();

class Collection {
  items = new Map<string, Item>();
  isLoaded = false;
  error: Problem | undefined;
  stale = "";
  users = 0;
  /** Changes at most once a frame. */
  readonly version = new Signal(0);

  /** Becomes `items` once it is complete. */
  #incoming = this.items;
  #columns: string[] = [];
  #frame = 0;
  #expiry = 0;
  readonly #key: string;
  readonly #kind: Kind;
  readonly #close: () => void;

  constructor(key: string, kind: Kind, selection: Selection) {
    this.#key = key;
    this.#kind = kind;
    this.#close = openStream<Data>({
      method: "watch",
      params: () => ({ kind, ...selection, full: !CELLS_ONLY.includes(kind) || !!selection.name }),
      onData: (data) => this.#receive(data),
      onInterrupt: (reason) => this.#receive({ stale: reason }),
      onEnd: (problem) => {
        this.error = problem ?? { code: 0, message: "The server has ended the watch." };
        this.#receive({ reset: true, synced: true });
      },
    });
  }

  #receive(data: Data): void {
    if (data.reset) [this.#incoming, this.#columns] = [new Map<string, Item>(), data.columns ?? []];
    for (const row of data.rows ?? []) {
      const cells: Item["cells"] = {};
      this.#columns.forEach((column, index) => (cells[column] = row.cells[index] ?? ""));
      this.#incoming.set(row.uid, { ...row, kind: this.#kind, cells });
    }
    for (const uid of data.deleted ?? []) this.#incoming.delete(uid);
    if (data.synced) [this.items, this.isLoaded, this.stale] = [this.#incoming, true, ""];
    if (data.stale) this.stale = data.stale;
    if (data.synced || data.stale) updateStaleness();
    if (!this.isLoaded || this.items !== this.#incoming) return;
    this.#frame ||= requestAnimationFrame(() => {
      this.#frame = 0;
      this.version.value++;
    });
  }

  use(listener: () => void): () => void {
    this.users++;
    clearTimeout(this.#expiry);
    updateStaleness();
    const unsubscribe = this.version.subscribe(listener);
    return () => {
      unsubscribe();
      if (--this.users > 0) return;
      this.#expiry = window.setTimeout(() => this.drop(), this.error ? 0 : UNUSED_MS);
      // Deferred, because the next page may be about to use these watches.
      queueMicrotask(() => {
        const unused = [...collections.values()].filter((collection) => collection.users === 0);
        for (const oldest of unused.slice(0, -UNUSED_MAX)) oldest.drop();
        updateStaleness();
      });
    };
  }

  drop(): void {
    clearTimeout(this.#expiry);
    this.#close();
    collections.delete(this.#key);
  }
}

function updateStaleness(): void {
  staleness.value =
    [...collections.values()].find((collection) => collection.users > 0 && collection.stale)?.stale ?? "";
}

function collection(kind: Kind, { namespace, name, fields }: Selection): Collection {
  const selection = { namespace: (!isClusterScoped(kind) && namespace) || undefined, name, fields };
  const key = JSON.stringify([kind, selection]);
  const found = collections.get(key) ?? new Collection(key, kind, selection);
  collections.set(key, found);
  return found;
}

export interface Watched<T> {
  items: Item<T>[];
  isLoaded: boolean;
  error?: Problem;
}

export function useWatch<T = unknown>(kinds: readonly Kind[], selection: Selection = {}): Watched<T> {
  const render = useRender();
  const key = JSON.stringify([kinds, selection]);
  // eslint-disable-next-line react-hooks/exhaustive-deps -- the key stands for both
  const watched = useMemo(() => kinds.map((kind) => collection(kind, selection)), [key]);
  useLayoutEffect(() => {
    const releases = watched.map((collection) => collection.use(render));
    return () => releases.forEach((release) => release());
  }, [watched, render]);
  const versions = watched.map((collection) => collection.version.value).join();
  return useMemo(
    () => ({
      items: ([] as Item[]).concat(...watched.map((collection) => [...collection.items.values()])) as Item<T>[],
      isLoaded: watched.every((collection) => collection.isLoaded),
      error: watched.find((collection) => collection.error)?.error,
    }),
    // eslint-disable-next-line react-hooks/exhaustive-deps -- the collections change in place
    [watched, versions],
  );
}
