// The check boxes of a list.

import { useRef, useState } from "preact/hooks";
import type { Item } from "../../api/watch.ts";
import type { Column } from "../../components/Table.tsx";
import { titleOf } from "../../model/kinds.ts";

/** Only objects in `rows` count as selected, so that an action never reaches one that a filter hides. */
export function useSelection(rows: Item[]) {
  const [uids, setUids] = useState(new Set<string>());
  const lastClicked = useRef("");
  const items = uids.size > 0 ? rows.filter((row) => uids.has(row.uid)) : [];
  const select = (chosen: Item[]) => setUids(new Set(chosen.map((row) => row.uid)));
  const toggle = (item: Item, isRange: boolean) => {
    const to = rows.indexOf(item);
    const from = isRange ? rows.findIndex((row) => row.uid === lastClicked.current) : -1;
    const changed = new Set(from < 0 ? [item] : rows.slice(Math.min(from, to), Math.max(from, to) + 1));
    lastClicked.current = item.uid;
    select(uids.has(item.uid) ? items.filter((row) => !changed.has(row)) : [...items, ...changed]);
  };
  const hasAll = items.length === rows.length;
  const column: Column<Item> = {
    title: "Select",
    width: 40,
    class: "select",
    header: (
      <label>
        <span class="hidden">Select all</span>
        <input
          type="checkbox"
          checked={hasAll}
          indeterminate={items.length > 0 && !hasAll}
          onClick={() => select(hasAll ? [] : rows)}
        />
      </label>
    ),
    cell: (item) => (
      <input
        type="checkbox"
        aria-label={`Select ${titleOf(item)}`}
        checked={uids.has(item.uid)}
        onClick={(event) => toggle(item, event.shiftKey)}
      />
    ),
  };
  return { items, column, clear: () => select([]) };
}
