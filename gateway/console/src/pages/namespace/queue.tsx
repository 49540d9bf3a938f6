// The sandboxes that wait for a quota or for nodes, as `bossctl queue` prints them.

import { call } from "../../api/http.ts";
import { useLoad } from "../../api/load.ts";
import { Card, Empty, Failure, Loading, ObjectLink } from "../../components/basics.tsx";
import { visible } from "../../model/format.ts";

const REFRESH_MS = 3000;

interface NamespaceQueue {
  weight?: number;
  guaranteed?: string;
  running?: number;
  waiting?: number;
  share?: number;
  entries?: { name: string; position: number; operation: string; message?: string }[];
}

function useQueue(namespace: string, name = "") {
  const load = () => call<{ namespaces?: NamespaceQueue[] }>("queue", { namespace, name });
  const { data, error } = useLoad([namespace, name], load, { everyMs: REFRESH_MS });
  return { queue: data && (data.namespaces?.[0] ?? {}), error };
}

export function Queue({ namespace }: { namespace: string }) {
  const { queue, error } = useQueue(namespace);
  const { weight = 1, guaranteed = "none", running = 0, waiting = 0, share = 0, entries } = queue ?? {};
  return (
    <Card title="Queue" aside={queue && `${waiting} waiting, ${running} running`}>
      <Failure problem={error} />
      {!queue && !error && <Loading />}
      <ul class="rows">
        {queue && (
          <li>{`Weight ${weight}; guaranteed: ${visible(guaranteed)}; requests ${(share * 100).toFixed(1)}% of the cluster`}</li>
        )}
        {entries?.map(({ name, position, operation, message = "" }) => (
          <li key={name}>
            {position}
            <ObjectLink to={{ kind: "Pod", namespace, name }}>{name}</ObjectLink>
            <span class="grow" title={visible(message)}>{`${operation}: ${visible(message)}`}</span>
          </li>
        ))}
      </ul>
      {queue && !entries && <Empty>No sandbox is waiting.</Empty>}
    </Card>
  );
}

export function QueuePosition({ namespace, name }: { namespace: string; name: string }) {
  const entry = useQueue(namespace, name).queue?.entries?.[0];
  return entry && <p>{`Position ${entry.position} in the queue: ${visible(entry.message ?? "")}`}</p>;
}
