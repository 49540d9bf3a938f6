// Custom resources: their definitions, the live objects of one, and an object's manifest.

import { call } from "../api/http.ts";
import { useLoad } from "../api/load.ts";
import { useNamespace, useRights } from "../api/session.ts";
import { useWatch, type Item } from "../api/watch.ts";
import { Empty, Failure, Loading, Search, Title } from "../components/basics.tsx";
import { Table, type Column } from "../components/Table.tsx";
import { visible } from "../model/format.ts";
import type { Kind } from "../model/kinds.ts";
import { link, useParam } from "../router.ts";
import { Editor } from "./object/Editor.tsx";
import { Manifest } from "./object/Manifest.tsx";

const TITLE = "Custom resources";

interface Definition {
  group: string;
  scope: string;
  names: { kind: string; plural: string };
  versions: { name: string; served: boolean }[];
}

const nameOf = ({ names, group }: Definition) => `${names.plural}.${group}`;

const DEFINITION_COLUMNS: Column<Definition>[] = [
  { title: "Kind", cell: (row) => <a href={link(["custom", nameOf(row)])}>{row.names.kind}</a> },
  { title: "Group", cell: (row) => row.group },
  {
    title: "Versions",
    class: "wide",
    cell: (row) => row.versions.flatMap(({ name, served }) => (served ? [name] : [])).join(", "),
  },
  { title: "Scope", class: "wide", cell: (row) => row.scope },
];

/** `path` is empty, a resource, or a resource followed by an optional namespace and a name. */
export function CustomPage({ path: [resource, ...rest] }: { path: string[] }) {
  if (!resource) return <Definitions />;
  // Watches and manifests take the name of a definition in place of a kind.
  const kind = resource as Kind;
  const name = rest.at(-1);
  return (
    <>
      <div>
        <p class="crumbs">
          <a href={link(["custom"])}>{TITLE}</a>
          {name && <a href={link(["custom", resource])}>{visible(resource)}</a>}
        </p>
        <Title>{visible(name ?? resource)}</Title>
      </div>
      {name ? <Details kind={kind} namespace={rest.at(-2)} name={name} /> : <Objects kind={kind} />}
    </>
  );
}

function Definitions() {
  const { data, error } = useLoad("definitions", () => call<Definition[]>("definitions"), { everyMs: 5000 });
  return (
    <>
      <Title>{TITLE}</Title>
      <Failure problem={error} />
      {data ? (
        <Searchable label="definitions" columns={DEFINITION_COLUMNS} rows={data} keyOf={nameOf} />
      ) : (
        !error && <Loading />
      )}
    </>
  );
}

function Objects({ kind }: { kind: Kind }) {
  const [namespace] = useNamespace();
  const { items, isLoaded, error } = useWatch([kind], { namespace });
  if (error) return <Failure problem={error} />;
  if (!isLoaded) return <Loading />;
  const page = (item: Item) => link(["custom", kind, item.namespace, item.name].filter(Boolean));
  const columns: Column<Item>[] = [{ title: "Name", cell: (item) => <a href={page(item)}>{visible(item.name)}</a> }];
  if (!namespace && items[0]?.namespace) columns.push({ title: "Namespace", cell: (item) => item.namespace });
  for (const header of Object.keys(items[0]?.cells ?? {}).filter((name) => name !== "NAME")) {
    const title = visible(header.charAt(0) + header.slice(1).toLowerCase());
    columns.push({ title, class: "wide", cell: (item) => visible(item.cells[header] ?? "") });
  }
  return (
    <Searchable label="objects" columns={columns} rows={items} keyOf={(item) => `${item.namespace}/${item.name}`} />
  );
}

function Details({ kind, namespace, name }: { kind: Kind; namespace?: string; name: string }) {
  const { items, isLoaded, error } = useWatch([kind], { namespace, name });
  const [isEditing, setEditing] = useParam("edit");
  const can = useRights(namespace ?? "");
  if (error) return <Failure problem={error} />;
  if (!isLoaded) return <Loading />;
  const [item] = items;
  if (!item) return <Empty>This object does not exist. It may have been deleted.</Empty>;
  if (isEditing) return <Editor item={item} onClose={() => setEditing("")} />;
  // A rule names the plural, and its API group separately.
  const mayEdit = can?.("update", kind.replace(/\..*/, ""), name);
  return (
    <>
      {mayEdit && (
        <div class="buttons">
          <button onClick={() => setEditing("1")}>Edit</button>
        </div>
      )}
      <Manifest item={item} />
    </>
  );
}

interface Props<Row> {
  label: string;
  columns: Column<Row>[];
  rows: Row[];
  keyOf: (row: Row) => string;
}

/** A table that is sorted and searched by the keys of its rows. */
function Searchable<Row>({ label, columns, rows, keyOf }: Props<Row>) {
  const [query, setQuery] = useParam("q");
  const found = rows.filter((row) => keyOf(row).includes(query.trim().toLowerCase()));
  found.sort((left, right) => (keyOf(left) < keyOf(right) ? -1 : 1));
  return (
    <>
      <div class="toolbar">
        <Search label={`Search ${label}`} value={query} onInput={setQuery} />
      </div>
      <div class="card fit">
        {found.length > 0 ? (
          <Table view={query} label={label} columns={columns} rows={found} keyOf={keyOf} />
        ) : (
          <Empty>{`No ${label}`}</Empty>
        )}
      </div>
    </>
  );
}
