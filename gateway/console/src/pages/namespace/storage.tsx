// What a namespace or a node stores, as `bossctl df` prints it.

import { call } from "../../api/http.ts";
import { useLoad } from "../../api/load.ts";
import { Card, Empty, Failure, Loading } from "../../components/basics.tsx";
import { bytes, visible } from "../../model/format.ts";

/** Each request makes the nodes measure their files. */
const REFRESH_MS = 120_000;

interface Report {
  items?: { namespace?: string; kind: string; class: string; bytes?: string; advice?: string }[];
  nodes?: { freeBytes?: string }[];
  unavailableNodeCount?: number;
}

export function Storage({ namespace = "", node = "" }: { namespace?: string; node?: string }) {
  const load = () => call<Report>("usage.disk", { namespace, node });
  const { data, error } = useLoad([namespace, node], load, { everyMs: REFRESH_MS });
  const disk = node ? data?.nodes?.[0] : undefined;
  const missing = data?.unavailableNodeCount ?? 0;
  return (
    <Card title="Storage" aside={disk && `${bytes(Number(disk.freeBytes ?? 0))} free`}>
      <Failure problem={error} />
      {!data && !error && <Loading />}
      {data && !data.items && missing === 0 && <Empty>Nothing is stored.</Empty>}
      <ul class="rows">
        {data?.items?.map((item) => (
          <li key={`${item.namespace ?? ""}/${item.kind}`}>
            <span class="grow">
              {node && item.namespace && `${visible(item.namespace)}: `}
              {`${item.kind} (${item.class}): ${item.advice ?? ""}`}
            </span>
            {bytes(Number(item.bytes ?? 0))}
          </li>
        ))}
        {missing > 0 && <li>{`Nodes that did not respond, and are not included: ${String(missing)}`}</li>}
      </ul>
    </Card>
  );
}
