// The latest sandboxes of a namespace, including deleted ones, as `bossctl history` lists them.

import { useState } from "preact/hooks";
import { call } from "../../api/http.ts";
import { useLoad } from "../../api/load.ts";
import { useNamespace, useSession } from "../../api/session.ts";
import { Age, Empty, Failure, Loading, Search, Status, Title } from "../../components/basics.tsx";
import { Table, type Column } from "../../components/Table.tsx";
import { unixSeconds, visible } from "../../model/format.ts";
import { link, navigate, useParam } from "../../router.ts";
import { healthOf, type SandboxRecord } from "./record.ts";

const COLUMNS: Column<SandboxRecord>[] = [
  { title: "Name", cell: ({ namespace, id, name }) => <a href={link(["history", namespace, id])}>{visible(name)}</a> },
  { title: "State", width: 130, class: "state", cell: (record) => <Status {...healthOf(record)} /> },
  { title: "Reason", width: 170, class: "wide", cell: ({ reason = "" }) => visible(reason) },
  { title: "Exit code", width: 100, class: "wider", cell: (record) => record.exitCode },
  { title: "Creator", class: "wider", cell: ({ creator = "" }) => visible(creator) },
  { title: "Age", width: 80, class: "wide", cell: (record) => <Age at={unixSeconds(record.createdAt)} /> },
];

export function HistoryPage() {
  const fallback = useSession().namespace || "default";
  const namespace = useNamespace()[0] || fallback;
  const [labels, setLabels] = useParam("labels");
  const [text, setText] = useState(labels);
  const load = () => call<{ records: SandboxRecord[]; hasMore: boolean }>("records", { namespace, labels });
  const { data, error, reload } = useLoad([namespace, labels], load);
  const search = (event: SubmitEvent) => {
    event.preventDefault();
    const query = text.trim();
    if (/^[a-z0-9][a-z0-9.-]*$/.test(query)) navigate(link(["history", namespace, query]));
    else if (query === labels) reload();
    else setLabels(query);
  };
  return (
    <>
      <Title>{`History of namespace ${visible(namespace)}`}</Title>
      <form class="toolbar" onSubmit={search}>
        <Search label="Name, id or label=value" value={text} onInput={setText} />
        <button>Search</button>
        {data?.hasMore && <span class="muted">Only the latest sandboxes are listed.</span>}
      </form>
      <Failure problem={error} />
      <div class="card fit">
        {!data && !error && <Loading />}
        {data?.records.length === 0 && <Empty>No records found in the last seven days.</Empty>}
        {!!data?.records.length && (
          <Table label="History" columns={COLUMNS} rows={data.records} keyOf={(record) => record.id} />
        )}
      </div>
    </>
  );
}
