// Drains a node, after showing what that would move and evict.

import { useState } from "preact/hooks";
import { call } from "../api/http.ts";
import { useLoad } from "../api/load.ts";
import type { Item } from "../api/watch.ts";
import { Check, Code, Failure, Loading } from "../components/basics.tsx";
import { FormDialog } from "../components/overlays.tsx";
import { plural, visible } from "../model/format.ts";

interface Outcome {
  pods: { namespace: string; name: string; state: string }[];
  warnings?: string[];
}

const STATES: Record<string, string> = {
  moved: "will be moved",
  evicted: "will be evicted",
  needsForce: "has no workload that would replace it",
  needsDeleteEmptyDirData: "has an emptyDir volume",
};

const lines = (pods: Outcome["pods"]) =>
  pods.map((pod) => `${pod.namespace}/${pod.name}: ${STATES[pod.state] ?? pod.state}`).join("\n");

export function DrainDialog({ item: { name } }: { item: Item }) {
  const [force, setForce] = useState(false);
  const [deleteEmptyDirData, setDeleteEmptyDirData] = useState(false);
  const options = { name, force, deleteEmptyDirData };
  const { data: plan, error } = useLoad(options, () => call<Outcome>("drain", { ...options, dryRun: true }));
  const needs = (state: string) => plan?.pods.some((pod) => pod.state === state);
  const drain = async () => {
    const { pods } = await call<Outcome>("drain", options);
    const blocked = pods.filter((pod) => pod.state.startsWith("needs"));
    if (blocked.length === 0) return `Draining ${plural(pods.length, "sandbox", "sandboxes")} from ${name}`;
    throw new Error(`These cannot leave the node.\n${lines(blocked)}`);
  };
  return (
    <FormDialog
      title={`Drain node ${name}?`}
      verb="Drain"
      isDestructive
      isDisabled={!plan || needs("needsForce") || needs("needsDeleteEmptyDirData")}
      onSubmit={drain}
    >
      <p>The node is cordoned, and its sandboxes are moved or evicted, except for those of DaemonSets.</p>
      <Failure problem={error} />
      {!plan && !error && <Loading />}
      {plan && plan.pods.length > 0 && <Code label="Sandboxes on the node">{visible(lines(plan.pods))}</Code>}
      {plan?.warnings?.map((message) => (
        <Failure key={message} problem={{ code: 0, message }} />
      ))}
      {(force || needs("needsForce")) && (
        <Check checked={force} onChange={setForce}>
          Delete sandboxes without a workload that cannot move, with their files
        </Check>
      )}
      {(deleteEmptyDirData || needs("needsDeleteEmptyDirData")) && (
        <Check checked={deleteEmptyDirData} onChange={setDeleteEmptyDirData}>
          Delete the data in emptyDir volumes
        </Check>
      )}
    </FormDialog>
  );
}
