// The names and addresses that a sandbox has tried to reach. Reading them does not wake it.

import { call } from "../../api/http.ts";
import { useLoad } from "../../api/load.ts";
import { Age, Empty, Failure, Loading, Status } from "../../components/basics.tsx";
import { Table, type Column } from "../../components/Table.tsx";
import { unixSeconds, visible } from "../../model/format.ts";
import type { TabProps } from "./InContainer.tsx";

const REFRESH_MS = 2000;

interface Entry {
  time?: string;
  allowed?: boolean;
  protocol?: string;
  name?: string;
  address?: string;
  port?: number;
}

function destinationOf({ name = "", address, port = 0 }: Entry): string {
  if (!address) return visible(name);
  const socket = `${address.includes(":") ? `[${address}]` : address}:${port}`;
  return visible(name ? `${name} (${socket})` : socket);
}

const keyOf = (entry: Entry) => JSON.stringify({ ...entry, time: undefined });

const COLUMNS: Column<Entry>[] = [
  { title: "Destination", cell: destinationOf },
  {
    title: "Verdict",
    width: 120,
    class: "state",
    cell: ({ allowed }) => <Status tone={allowed ? "ok" : "bad"} label={allowed ? "Allowed" : "Refused"} />,
  },
  { title: "Protocol", width: 100, class: "wide", cell: (entry) => entry.protocol },
  {
    title: "Last seen",
    width: 120,
    class: "wide",
    cell: (entry) => <Age at={unixSeconds(entry.time)} suffix=" ago" />,
  },
];

export function Egress({ target }: TabProps) {
  const { data, error } = useLoad(target, () => call<{ entries: Entry[] }>("egress", target), { everyMs: REFRESH_MS });
  const rows = data?.entries.toReversed();
  return (
    <>
      <Failure problem={error} />
      <div class="card fill">
        {!rows && !error && <Loading />}
        {rows?.length === 0 && <Empty>No DNS queries or outgoing connections yet.</Empty>}
        {!!rows?.length && <Table label="Egress log" columns={COLUMNS} rows={rows} keyOf={keyOf} />}
      </div>
    </>
  );
}
