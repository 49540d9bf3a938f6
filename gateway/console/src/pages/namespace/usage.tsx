// The usage totals of namespaces, as `bossctl usage` prints them.

import { call } from "../../api/http.ts";
import { useLoad } from "../../api/load.ts";
import type { Item } from "../../api/watch.ts";
import { Card, Facts, Failure, Loading } from "../../components/basics.tsx";
import type { Column } from "../../components/Table.tsx";
import { amount, bytes, count } from "../../model/format.ts";
import { useParam } from "../../router.ts";

const REFRESH_MS = 15_000;
const DAY_MS = 86_400_000;

interface Totals {
  starts?: string;
  cpuSeconds?: number;
  memoryGibHours?: number;
  storageGibHours?: number;
  storedBytes?: string;
  checkpointBytes?: string;
  cacheMountBytes?: string;
}

interface Report {
  since: string;
  /** Idle namespaces are omitted. */
  items?: (Totals & { namespace?: string; deleted?: boolean })[];
}

function useReport(namespace: string, days: number) {
  const load = async () => {
    const { since, items = [] } = await call<Report>("usage.report", {
      namespace,
      since: new Date(Date.now() - days * DAY_MS),
    });
    return { since, totals: new Map(items.filter((item) => !item.deleted).map((item) => [item.namespace, item])) };
  };
  return useLoad([namespace, days], load, { everyMs: REFRESH_MS });
}

export function useUsageColumns(): Column<Item>[] {
  const { data } = useReport("", 1);
  const column = (title: string, width: number, field: keyof Totals, format: (value: number) => string) => {
    const order = ({ name }: Item) => Number(data?.totals.get(name)?.[field] ?? 0);
    return { title, width, class: "wider", order, cell: (item: Item) => data && format(order(item)) };
  };
  return [
    column("CPU, 24 h", 120, "cpuSeconds", (value) => `${amount(value)} s`),
    column("Memory, 24 h", 160, "memoryGibHours", (value) => `${amount(value)} GiB-h`),
    column("Stored", 100, "storedBytes", bytes),
  ];
}

export function NamespaceUsage({ namespace }: { namespace: string }) {
  const [days, setDays] = useParam("days");
  const { data, error } = useReport(namespace, Number(days) || 1);
  const totals = data?.totals.get(namespace) ?? {};
  const period = (
    <select aria-label="Period" value={days} onChange={(event) => setDays(event.currentTarget.value)}>
      <option value="">Last 24 hours</option>
      <option value="7">Last 7 days</option>
      <option value="30">Last 30 days</option>
    </select>
  );
  const facts = data && {
    CPU: `${amount(totals.cpuSeconds)} seconds`,
    Memory: `${amount(totals.memoryGibHours)} GiB-hours`,
    Storage: `${amount(totals.storageGibHours)} GiB-hours`,
    "Stored now": bytes(Number(totals.storedBytes ?? 0)),
    Checkpoints: bytes(Number(totals.checkpointBytes ?? 0)),
    "Cache mounts": bytes(Number(totals.cacheMountBytes ?? 0)),
    Starts: count(Number(totals.starts ?? 0)),
    Since: new Date(data.since).toLocaleString("sv"),
  };
  return (
    <Card title="Usage" aside={period}>
      <Failure problem={error} />
      {facts ? <Facts facts={facts} /> : !error && <Loading />}
    </Card>
  );
}
