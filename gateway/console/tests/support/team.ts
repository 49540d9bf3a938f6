// The namespace `team` with one object of each kind, and its tenant `tom`.

import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { apply, bossctl } from "./bossctl.ts";
import { IMAGE, manifest } from "./suite.ts";

export const PASSWORD = "correct horse";
export const HOSTILE = "<img src=x onerror=alert(1)>";

export const inTeam = (kind: string, name: string, rest: string) =>
  manifest(kind, `name: ${name}, namespace: team`, rest);

const binding = (kind: string, role: string) =>
  inTeam("RoleBinding", role, `roleRef: {kind: ${kind}, name: ${role}}\nsubjects: [{kind: User, name: tom}]`);

/** Tom has the role `edit`. He may also read Secrets and create tokens, which that role does not allow. */
export async function createTeam(): Promise<void> {
  const route = "{path: /api, pathType: Prefix, backend: {service: {name: front, port: {number: 80}}}}";
  const rules =
    "[{verbs: [get, list, watch], resources: [secrets]}, {verbs: [create], resources: [serviceaccounts/token]}]";
  await apply(
    [
      manifest("Namespace", "name: team", ""),
      manifest("Secret", "name: foreign", "stringData: {key: private}"),
      inTeam("Role", "credentials", `rules: ${rules}`),
      binding("ClusterRole", "edit"),
      binding("Role", "credentials"),
      inTeam("ServiceAccount", "robot", ""),
      inTeam("ResourceQuota", "limits", "spec: {hard: {pods: '20', requests.storage: 4Gi}}"),
      inTeam("PersistentVolumeClaim", "data", "spec: {resources: {requests: {storage: 3Gi}}}"),
      inTeam("ConfigMap", "settings", `data: {banner: '${HOSTILE}', level: info}\nbinaryData: {logo: /wA=}`),
      inTeam("Secret", "database", `stringData: {password: ${PASSWORD}, user: shopkeeper}`),
      inTeam("Service", "front", "spec: {selector: {app: web}, ports: [{port: 80}]}"),
      inTeam("Ingress", "shop", `spec: {rules: [{host: shop.test, http: {paths: [${route}]}}]}`),
    ].join(""),
  );
}

/** Builds the image `hello`, and returns the name of its Build. */
export async function buildImage(): Promise<string> {
  const directory = await mkdtemp(join(tmpdir(), "boss-console-"));
  await writeFile(join(directory, "Dockerfile"), `FROM ${IMAGE}\nRUN echo built $((6 * 7))\n`);
  await bossctl("build -n team -t hello", directory).finally(() => rm(directory, { recursive: true }));
  return (await bossctl("get builds -n team -o name")).replace(/.*\//, "");
}
