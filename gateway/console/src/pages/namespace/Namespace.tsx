// The usage, quotas, storage and queue of one namespace.

import { useNamespace, useSession } from "../../api/session.ts";
import { Title } from "../../components/basics.tsx";
import { visible } from "../../model/format.ts";
import { Queue } from "./queue.tsx";
import { Quotas } from "./quotas.tsx";
import { Storage } from "./storage.tsx";
import { NamespaceUsage } from "./usage.tsx";

export function NamespaceResources({ namespace }: { namespace: string }) {
  return (
    <div class="pair">
      <NamespaceUsage namespace={namespace} />
      <Quotas namespace={namespace} />
      <Storage namespace={namespace} />
      <Queue namespace={namespace} />
    </div>
  );
}

/** The page for users who may not list namespaces. It shows the selected one, unless the URL names another. */
export function TenantNamespace({ name }: { name?: string }) {
  const [selected] = useNamespace();
  const fallback = useSession().namespace || "default";
  const namespace = name || selected || fallback;
  return (
    <>
      <Title>{`Namespace ${visible(namespace)}`}</Title>
      <NamespaceResources namespace={namespace} />
    </>
  );
}
