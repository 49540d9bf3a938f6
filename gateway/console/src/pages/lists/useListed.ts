// Watches the given kinds, except those that the user may not list.

import { useRights } from "../../api/session.ts";
import { useWatch, type Selection, type Watched } from "../../api/watch.ts";
import { isClusterScoped, KINDS, type Kind } from "../../model/kinds.ts";

export function useListed<T = unknown>(kinds: Kind[], selection: Selection = {}): Watched<T> & { isAllowed: boolean } {
  const inCluster = useRights("");
  const inNamespace = useRights(selection.namespace ?? "");
  const allowed = kinds.filter((kind) => {
    const can = isClusterScoped(kind) ? inCluster : (inNamespace ?? inCluster);
    return can?.("list", KINDS[kind].resource) && can("watch", KINDS[kind].resource);
  });
  const watched = useWatch<T>(allowed, selection);
  const isKnown = allowed.length === kinds.length || !!inNamespace;
  return { ...watched, isLoaded: watched.isLoaded && isKnown, isAllowed: allowed.length > 0 || !isKnown };
}
