// The actions available for an object, given its state and the user's permissions.

import type { VNode } from "preact";
import { call, rest } from "../api/http.ts";
import type { Can } from "../api/session.ts";
import type { Node, Snapshot, Workload } from "../api/types.ts";
import type { Item } from "../api/watch.ts";
import { showDialog, toast, toastFailure } from "../components/overlays.tsx";
import { KINDS, pageOf, restPath, titleOf } from "../model/kinds.ts";
import { link, navigate } from "../router.ts";
import {
  DeleteDialog,
  deleteObject,
  ForkDialog,
  podOf,
  restart,
  RestartDialog,
  RollbackDialog,
  ScaleDialog,
  SnapshotDialog,
  StopDialog,
} from "./dialogs.tsx";
import { DrainDialog } from "./DrainDialog.tsx";

export interface Action {
  label: string;
  run: () => void;
  /** Takes the action without a dialog. Only actions that have it apply to several objects at once. */
  perform?: () => Promise<unknown>;
}

export function actionsOf(item: Item, can: Can): Action[] {
  const { kind, name, namespace } = item;
  const { resource } = KINDS[kind];
  const mayPatch = can("patch", resource, name);
  const actions: Action[] = [];
  const addDialogAction = (label: string, dialog: VNode, perform?: Action["perform"]) =>
    actions.push({ label, perform, run: () => showDialog(dialog) });
  const addAction = (label: string, done: string, work: () => Promise<unknown>) => {
    const failed = (error: unknown) => toastFailure(`Cannot ${label.toLowerCase()} ${name}`, error);
    actions.push({ label, perform: work, run: () => void work().then(() => toast(`${done} ${name}`), failed) });
  };

  if (kind === "Pod") {
    const state = item.cells.STATUS ?? "";
    const hasEnded = ["Succeeded", "Failed", "Init:Error"].includes(state);
    const isStopped = ["Stopped", "Expired"].includes(state);
    const isSuspended = ["Suspended", "Hibernated", "Idle"].includes(state);
    if (mayPatch && state !== "Terminating") {
      if (isStopped || (hasEnded && !item.owner)) addAction("Start", "Started", () => call("start", podOf(item)));
      if (isSuspended) addAction("Resume", "Resumed", () => call("resume", podOf(item)));
      if (!isStopped && !hasEnded) addDialogAction("Stop", <StopDialog item={item} />, () => call("stop", podOf(item)));
      if (state === "Running") addAction("Suspend", "Suspended", () => call("suspend", podOf(item)));
    }
    const hasFiles = (state === "Running" || isStopped || isSuspended) && item.cells.CLASS !== "process";
    if (hasFiles && can("create", "podsnapshots") && can("create", "pods/exec", name)) {
      if (can("create", "pods")) addDialogAction("Fork", <ForkDialog item={item} />);
      addDialogAction("Snapshot", <SnapshotDialog item={item} />);
    }
  }
  const isScalable = ["Deployment", "StatefulSet", "ReplicaSet"].includes(kind) && !item.owner;
  if (isScalable && can("patch", `${resource}/scale`, name))
    addDialogAction("Scale", <ScaleDialog item={item as Item<Workload>} />);
  if (["Deployment", "StatefulSet", "DaemonSet"].includes(kind) && can("update", resource, name)) {
    addDialogAction("Restart", <RestartDialog item={item} />, () => restart(item));
    addDialogAction("Roll back", <RollbackDialog item={item} />);
  }
  if (kind === "PodSnapshot" && can("create", "pods")) {
    const query = { namespace, image: `snapshot.boss.dev/${name}`, class: (item.object as Snapshot).status?.class };
    actions.push({ label: "Run", run: () => navigate(link(["run"], query)) });
  }
  if (kind === "Node" && mayPatch) {
    const unschedulable = !(item.object as Node).spec?.unschedulable;
    const label = unschedulable ? "Cordon" : "Uncordon";
    addAction(label, `${label}ed`, () => rest("PATCH", restPath(item), { spec: { unschedulable } }));
    if (can("delete", "pods") || can("create", "pods/eviction")) addDialogAction("Drain", <DrainDialog item={item} />);
  }
  if (kind === "ImageTag" && can("create", "pods")) {
    actions.push({ label: "Run", run: () => navigate(link(["run"], { namespace, image: titleOf(item) })) });
  }
  if (can("get", resource, name) && can("update", resource, name)) {
    actions.push({ label: "Edit", run: () => navigate(pageOf(item, "edit") ?? "") });
  }
  if (kind !== "Node" && can("delete", resource, name)) {
    // Each namespace needs its own confirmation.
    const perform = kind === "Namespace" ? undefined : () => deleteObject(item);
    addDialogAction("Delete", <DeleteDialog item={item} />, perform);
  }
  return actions;
}
