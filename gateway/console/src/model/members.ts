// Finds the pods that belong to an object.

import type { Service } from "../api/types.ts";
import type { Item } from "../api/watch.ts";
import { WORKLOADS } from "./kinds.ts";

/** Returns a predicate for the object's pods, or for the Jobs of a CronJob. */
export function membership({ kind, name, object }: Item): ((member: Item) => boolean) | undefined {
  switch (kind) {
    case "Node":
      return (pod) => pod.cells.NODE === name;
    case "SandboxPool":
      return (pod) => pod.owner === `${kind}/${name}` || pod.labels["boss.dev/pool"] === name;
    case "Service": {
      const selector = Object.entries((object as Service).spec?.selector ?? {});
      return (pod) => selector.length > 0 && selector.every(([key, value]) => pod.labels[key] === value);
    }
    case "Deployment":
      return (pod) => pod.owner?.replace(/-[^-]*$/, "") === `ReplicaSet/${name}`;
    default:
      return WORKLOADS.includes(kind) ? (member) => member.owner === `${kind}/${name}` : undefined;
  }
}
