// Finds the pods that belong to an object.

import type { Service } from "../../api/types.ts";
import type { Item } from "../../api/watch.ts";
import { WORKLOADS, type Kind } from "../../model/kinds.ts";
import { useListed } from "./useListed.ts";

/** The kinds through which a workload owns its pods. */
const CHILD_KINDS: Partial<Record<Kind, Kind[]>> = { Deployment: ["ReplicaSet"], CronJob: ["Job"] };

/** Returns a predicate for the object's pods, and for the Jobs of a CronJob. */
export function useMembership({ kind, namespace, name, object }: Item): ((member: Item) => boolean) | undefined {
  const reference = `${kind}/${name}`;
  const children = useListed(CHILD_KINDS[kind] ?? [], { namespace }).items.filter(({ owner }) => owner === reference);
  const owners = new Set([reference, ...children.map((child) => `${child.kind}/${child.name}`)]);
  const isOwned = (member: Item) => owners.has(member.owner ?? "");
  switch (kind) {
    case "Node":
      return (pod) => pod.cells.NODE === name;
    case "SandboxPool":
      return (pod) => isOwned(pod) || pod.labels["boss.dev/pool"] === name;
    case "Service": {
      const selector = Object.entries((object as Service).spec?.selector ?? {});
      return (pod) => selector.length > 0 && selector.every(([key, value]) => pod.labels[key] === value);
    }
    case "Deployment":
      // Without permission to list ReplicaSets, their generated name identifies them, unless it is truncated.
      return (pod) => isOwned(pod) || pod.owner === `ReplicaSet/${name}-${pod.labels["pod-template-hash"]}`;
    default:
      return WORKLOADS.includes(kind) ? isOwned : undefined;
  }
}
