// The actions that open a dialog first.

import { call, problemOf, rest } from "../api/http.ts";
import { useLoad } from "../api/load.ts";
import type { Claim, Workload } from "../api/types.ts";
import type { Item } from "../api/watch.ts";
import { Failure, Field, Loading } from "../components/basics.tsx";
import { fieldText, FormDialog } from "../components/overlays.tsx";
import { plural, visible } from "../model/format.ts";
import { KINDS, restPath, titleOf } from "../model/kinds.ts";
import { link, navigate } from "../router.ts";

interface Props<T = unknown> {
  item: Item<T>;
}

/** With the uid, an action cannot hit a later pod of the same name. */
export const podOf = ({ namespace, name, uid }: Item) => ({ namespace, name, uid });

const deletesVolumes = ({ object }: Item, when: "whenDeleted" | "whenScaled") =>
  (object as Workload | undefined)?.spec?.persistentVolumeClaimRetentionPolicy?.[when] === "Delete";

/** Succeeds if the object is already gone: it may have expired, or been deleted with its owner. */
export async function deleteObject(item: Item): Promise<void> {
  try {
    await rest("DELETE", restPath(item), { preconditions: { uid: item.uid } });
  } catch (error) {
    if (problemOf(error).code !== 404) throw error;
  }
}

export const restart = ({ kind, namespace, name }: Item) => call("restart", { kind, namespace, name });

/** Describes the effect of deleting the object. */
export function consequence(item: Item): string {
  switch (item.kind) {
    case "Pod":
      return `Its processes end, and its files and logs are lost.${item.owner ? ` ${item.owner} may replace it.` : ""}`;
    case "PersistentVolumeClaim":
      return (item.object as Claim).status?.reclaimPolicy === "Retain"
        ? "Its files stay on the node, where bossctl volume finds them."
        : "Its files are deleted once no sandbox uses it.";
    case "PodSnapshot":
      return "No new sandbox can start from it.";
    case "SandboxPool":
      return "Its unclaimed sandboxes are deleted. Claimed ones stay.";
    case "Service":
      return "Its name and address stop working. Its sandboxes stay.";
    case "Ingress":
      return "Its hosts and paths are no longer served.";
    case "ConfigMap":
    case "Secret":
      return "Sandboxes that need it can no longer start.";
    case "Namespace":
      return "Everything in it is deleted, including its volumes and snapshots.";
    case "ResourceQuota":
      return "Its limits no longer apply.";
    case "ImageTag":
      return "The image is deleted once it has no other name.";
    case "Build":
      return "It is canceled if it is running. Its image stays.";
    default:
      return `Its sandboxes ${deletesVolumes(item, "whenDeleted") ? "and their volumes " : ""}are deleted with it.`;
  }
}

export function DeleteDialog({ item }: Props) {
  const { noun, list, path } = KINDS[item.kind];
  const remove = async () => {
    await deleteObject(item);
    const page = [path, item.namespace, item.name].filter(Boolean).join("/");
    if (`${location.pathname}/`.startsWith(`/ui/${page}/`)) navigate(link([list]));
    return `Deleting ${titleOf(item)}`;
  };
  return (
    <FormDialog title={`Delete ${noun} ${titleOf(item)}?`} verb="Delete" isDestructive onSubmit={remove}>
      <p>
        {item.namespace && (
          <>
            It is in the namespace <b>{item.namespace}</b>.{" "}
          </>
        )}
        {consequence(item)} This cannot be undone.
      </p>
      {item.kind === "Namespace" && (
        <Field label="Type its name to confirm">
          <input required pattern={item.name} autocomplete="off" />
        </Field>
      )}
    </FormDialog>
  );
}

export function RestartDialog({ item }: Props) {
  const submit = () => restart(item).then(() => `Restarting ${item.name}`);
  return (
    <FormDialog title={`Restart ${item.kind} ${item.name}?`} verb="Restart" isDestructive onSubmit={submit}>
      <p>Its sandboxes are replaced according to its update strategy. Files outside of volumes are lost.</p>
    </FormDialog>
  );
}

export function StopDialog({ item }: Props) {
  const stop = () => call("stop", podOf(item)).then(() => `Stopped ${item.name}`);
  return (
    <FormDialog title={`Stop sandbox ${item.name}?`} verb="Stop" isDestructive onSubmit={stop}>
      <p>Its processes end. It keeps its files, and can be started again.</p>
    </FormDialog>
  );
}

export function ForkDialog({ item }: Props) {
  const fork = async (fields: FormData) => {
    const { names } = await call<{ names: string[] }>("fork", { ...podOf(item), count: Number(fields.get("count")) });
    return `Created ${names.length > 3 ? plural(names.length, "copy", "copies") : names.join(", ")}`;
  };
  return (
    <FormDialog title={`Fork sandbox ${item.name}`} verb="Fork" onSubmit={fork}>
      <Field label="Copies" hint="Each copy starts with the files that the sandbox has now.">
        <input name="count" type="number" min={1} max={1000} defaultValue="1" required />
      </Field>
    </FormDialog>
  );
}

export function SnapshotDialog({ item }: Props) {
  const save = async (fields: FormData) => {
    const name = fieldText(fields, "name");
    const kind = "PodSnapshot" as const;
    const snapshot = {
      apiVersion: "boss.dev/v1",
      kind,
      metadata: { name },
      spec: { podName: item.name, podUid: item.uid },
    };
    await rest("POST", restPath({ kind, namespace: item.namespace, name: "" }), snapshot);
    return `Taking snapshot ${name}`;
  };
  return (
    <FormDialog title={`Take a snapshot of ${item.name}`} verb="Take snapshot" onSubmit={save}>
      <Field label="Name" hint="The sandbox is frozen while its files are copied. Volumes are not included.">
        <input name="name" required />
      </Field>
    </FormDialog>
  );
}

export function ScaleDialog({ item }: Props<Workload>) {
  const scale = async (fields: FormData) => {
    const replicas = Number(fields.get("replicas"));
    await rest("PATCH", `${restPath(item)}/scale`, { spec: { replicas } });
    return `Scaled ${item.name} to ${replicas}`;
  };
  return (
    <FormDialog title={`Scale ${item.kind} ${item.name}`} verb="Scale" onSubmit={scale}>
      <Field
        label="Replicas"
        hint={`Sandboxes above this number are deleted${deletesVolumes(item, "whenScaled") ? ", with their volumes" : ""}.`}
      >
        <input name="replicas" type="number" min={0} defaultValue={`${item.object?.spec?.replicas ?? 1}`} required />
      </Field>
    </FormDialog>
  );
}

interface Revision {
  revision: string;
  containers: string;
  cause: string;
}

export function RollbackDialog({ item: { kind, namespace, name } }: Props) {
  const key = { kind, namespace, name };
  const { data, error } = useLoad(key, () => call<{ revisions: Revision[] }>("history", key));
  const [current, ...earlier] = data?.revisions.toReversed() ?? [];
  const describe = (entry: Revision) =>
    visible([entry.revision, entry.containers, entry.cause].filter(Boolean).join(" · "));
  const rollBack = async (fields: FormData) => {
    const revision = parseInt(fieldText(fields, "revision"));
    await call("rollback", { ...key, revision });
    return `Rolling ${name} back to revision ${revision}`;
  };
  return (
    <FormDialog
      title={`Roll back ${kind} ${name}?`}
      verb="Roll back"
      isDestructive
      isDisabled={earlier.length === 0}
      onSubmit={rollBack}
    >
      <Failure problem={error} />
      {!data && !error && <Loading />}
      {data && earlier.length === 0 && <p>It has no earlier revision.</p>}
      {current && earlier.length > 0 && (
        <Field label="Revision" hint={`Its sandboxes are replaced. The current revision is ${describe(current)}.`}>
          <select name="revision">
            {earlier.map((entry) => (
              <option key={entry.revision} value={entry.revision}>
                {describe(entry)}
              </option>
            ))}
          </select>
        </Field>
      )}
    </FormDialog>
  );
}
