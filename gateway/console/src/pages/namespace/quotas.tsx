// The resource quotas of namespaces, and how much of each is used.

import { rest } from "../../api/http.ts";
import { useLoad } from "../../api/load.ts";
import type { Item } from "../../api/watch.ts";
import { Card, Empty, Failure, Loading, Meter, ObjectLink } from "../../components/basics.tsx";
import type { Column } from "../../components/Table.tsx";
import { quantity } from "../../model/format.ts";
import { restPath } from "../../model/kinds.ts";

interface Quota {
  metadata: { namespace: string; name: string };
  spec?: { hard?: Record<string, string> };
  status?: { used?: Record<string, string> };
}

/** Polls, because the servers compute a quota's usage when it is read, and watches do not have it. */
function useQuotas(namespace: string) {
  const load = async () =>
    (await rest<{ items: Quota[] }>("GET", restPath({ kind: "ResourceQuota", namespace, name: "" }))).items;
  return useLoad(namespace, load, { everyMs: 5000 });
}

function limitsOf({ spec, status }: Quota) {
  return Object.entries(spec?.hard ?? {}).map(([resource, hard]) => {
    const used = status?.used?.[resource];
    return { resource, text: `${used ?? "?"} of ${hard}`, share: quantity(used) / quantity(hard) || 0 };
  });
}

function QuotaCard({ quota, hasLink }: { quota: Quota; hasLink: boolean }) {
  return (
    <Card
      title={`Quota ${quota.metadata.name}`}
      aside={hasLink && <ObjectLink to={{ kind: "ResourceQuota", ...quota.metadata }}>Details</ObjectLink>}
    >
      <ul class="rows">
        {limitsOf(quota).map(({ resource, text, share }) => (
          <li key={resource}>
            <span class="grow">{resource}</span>
            {text}
            <Meter isLoad share={share} text="" />
          </li>
        ))}
      </ul>
    </Card>
  );
}

/** Shows all quotas of the namespace, or the named one. */
export function Quotas({ namespace, name }: { namespace: string; name?: string }) {
  const { data, error } = useQuotas(namespace);
  const quotas = data?.filter((quota) => !name || quota.metadata.name === name) ?? [];
  if (quotas.length > 0)
    return quotas.map((quota) => <QuotaCard key={quota.metadata.name} quota={quota} hasLink={!name} />);
  return (
    <Card title="Quota">
      <Failure problem={error} />
      {data ? <Empty>This namespace has no quota.</Empty> : !error && <Loading />}
    </Card>
  );
}

/** Shows the limit that each namespace is closest to. */
export function useQuotaColumn(): Column<Item> {
  const fullest = new Map<string, { share: number; text: string }>();
  for (const quota of useQuotas("").data ?? []) {
    const { namespace } = quota.metadata;
    for (const { resource, text, share } of limitsOf(quota)) {
      if (share > (fullest.get(namespace)?.share ?? -1)) fullest.set(namespace, { share, text: `${text} ${resource}` });
    }
  }
  const cell = ({ name }: Item) => {
    const limit = fullest.get(name);
    return limit && <Meter isLoad {...limit} />;
  };
  return { title: "Quota", width: 280, class: "wide", cell, order: ({ name }) => fullest.get(name)?.share ?? -1 };
}
