// A live list with a search, a filter by state, and sorting, all of which are in the URL.

import { useMemo } from "preact/hooks";
import { BulkActions } from "../../actions/BulkActions.tsx";
import { useNamespace, useRights } from "../../api/session.ts";
import type { Item } from "../../api/watch.ts";
import { Empty, Failure, Loading, Search, Title } from "../../components/basics.tsx";
import { sorted, Table } from "../../components/Table.tsx";
import { count } from "../../model/format.ts";
import { healthOf, memoized } from "../../model/health.ts";
import { isClusterScoped, KINDS } from "../../model/kinds.ts";
import { matcher } from "../../model/search.ts";
import { navigate, useParam, withQuery } from "../../router.ts";
import type { List } from "./lists.tsx";
import { useListed } from "./useListed.ts";
import { useSelection } from "./useSelection.tsx";

const STATES = { healthy: "ok", pending: "busy", problems: "bad", inactive: "idle" };

const searchText = memoized((item) => {
  const { label, cause } = healthOf(item);
  const labels = Object.entries(item.labels).map((pair) => pair.join("="));
  // Exclude the age, which is not refreshed, and the ID, which would match almost any digits.
  const cells = Object.entries(item.cells).flatMap(([column, cell]) => (/AGE|SEEN|-ID/.test(column) ? [] : [cell]));
  return [item.kind, item.namespace, item.name, item.owner, label, cause, ...labels, ...cells].join(" ").toLowerCase();
});

/** ReplicaSets with an owner are hidden, because their Deployment is listed. */
const isListed = (item: Item) => item.kind !== "ReplicaSet" || !item.owner;

export function ListPage({ list }: { list: List }) {
  const [filter] = useNamespace();
  const namespace = isClusterScoped(list.kinds[0]) ? "" : filter;
  const can = useRights(namespace);
  const [query, setQuery] = useParam("q");
  const [state, setState] = useParam("state");
  const [chosenSort, setSort] = useParam("sort");
  const { items, isLoaded, isAllowed, error } = useListed(list.kinds, { namespace });
  const columns = list.useColumns();
  const sort = chosenSort || list.sort;
  const all = useMemo(() => sorted(items.filter(isListed), columns, sort), [items, columns, sort]);
  const found = useMemo(() => {
    const matches = matcher(query);
    return query ? all.filter((item) => matches(searchText(item))) : all;
  }, [all, query]);

  const states: Record<string, string> = list.states ?? STATES;
  const inState = (name: string) =>
    states[name] ? found.filter((item) => healthOf(item).tone === states[name]) : found;
  const rows = inState(state);
  const selection = useSelection(rows);
  const isSelectable =
    !list.hasNoSelection &&
    list.kinds.some((kind) => ["patch", "update", "delete"].some((verb) => can?.(verb, KINDS[kind].resource)));
  const noun = list.title.toLowerCase();
  const scope = namespace ? ` in the namespace ${namespace}` : "";
  const body = () => {
    if (!isAllowed) return <Empty>{`You may not list ${noun}${scope}.`}</Empty>;
    if (!isLoaded) return <Loading />;
    if (rows.length > 0) {
      const shown = namespace ? columns.filter((column) => column.title !== "Namespace") : columns;
      const key = [namespace, query, state, sort].join();
      return (
        <Table
          view={key}
          label={list.title}
          columns={isSelectable ? [selection.column, ...shown] : shown}
          rows={rows}
          keyOf={(item) => item.uid}
          sort={sort}
          onSort={setSort}
        />
      );
    }
    return all.length > 0 ? (
      <Empty>
        <b>No {noun} match</b>
        <button onClick={() => navigate(withQuery({ q: "", state: "" }), true)}>Clear filters</button>
      </Empty>
    ) : (
      <Empty>
        <b>{`No ${noun}${scope}`}</b>
        {list.empty}
      </Empty>
    );
  };
  return (
    <>
      <div class="heading">
        <Title>{list.title}</Title>
        {can && selection.items.length > 0 && (
          <BulkActions items={selection.items} can={can} onClear={selection.clear} />
        )}
      </div>
      <div class="toolbar">
        <Search label={`Search ${noun}`} value={query} onInput={setQuery} />
        <div class="segments" role="group" aria-label="State">
          {["", ...Object.keys(states)].map((name) => (
            <button key={name} aria-pressed={name === state} onClick={() => setState(name)}>
              {name || "all"} <span>{count(inState(name).length)}</span>
            </button>
          ))}
        </div>
        <span class="hidden" role="status">
          {query && `${count(rows.length)} found`}
        </span>
      </div>
      <Failure problem={error} />
      <div class="card fit">{body()}</div>
    </>
  );
}
