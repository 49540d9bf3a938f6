// A table that renders only the rows in view, so that its length does not matter.

import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";

/** Must match the row height in table.css. */
const ROW_HEIGHT = 38;
/** Extra rows rendered above and below the viewport. They also let the Tab key scroll the table. */
const MARGIN = 8;

export interface Column<Row> {
  title: string;
  /** Shown in place of the title. */
  header?: ComponentChildren;
  /** Text is also the cell's tooltip, because it may be cut. */
  cell: (row: Row) => ComponentChildren;
  /** Makes the column sortable. */
  order?: (row: Row) => string | number;
  /** In pixels; columns without a width share the rest. */
  width?: number;
  /** `wide` columns are hidden on phones, and `wider` ones on tablets too. */
  class?: string;
}

interface Props<Row> {
  label: string;
  columns: Column<Row>[];
  rows: Row[];
  keyOf: (row: Row) => string;
  /** A column's title, with `-` before it for descending order. */
  sort?: string;
  onSort?: (sort: string) => void;
  /** When this changes, the table scrolls to its top. */
  view?: string;
}

export function Table<Row>({ label, columns, rows, keyOf, sort, onSort, view }: Props<Row>) {
  const element = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => void element.current?.scrollTo(0, 0), [view]);
  const [top, setTop] = useState(0);
  const shown = Math.ceil(Math.max(innerHeight, screen.height) / ROW_HEIGHT) + 2 * MARGIN;
  const first = Math.max(0, Math.min(top - MARGIN, rows.length - shown));
  const spacer = (count: number) =>
    count > 0 && (
      <tr class="spacer" aria-hidden="true">
        <td style={{ height: `${count * ROW_HEIGHT}px` }} />
      </tr>
    );
  const headerCell = ({ title, header, order, width, class: classes }: Column<Row>) => {
    const direction = sort === title ? "ascending" : sort === `-${title}` ? "descending" : undefined;
    const toggle = () => onSort?.(sort === title ? `-${title}` : title);
    return (
      <th key={title} scope="col" class={classes} style={{ width: width && `${width}px` }} aria-sort={direction}>
        {order && onSort ? <button onClick={toggle}>{title}</button> : <span>{header ?? title}</span>}
      </th>
    );
  };
  return (
    <div
      ref={element}
      class="table"
      tabIndex={0}
      role="group"
      aria-label={label}
      onScroll={(event) => setTop(Math.floor(event.currentTarget.scrollTop / ROW_HEIGHT))}
    >
      <table aria-label={label} aria-rowcount={rows.length + 1}>
        <thead>
          <tr aria-rowindex={1}>{columns.map(headerCell)}</tr>
        </thead>
        <tbody>
          {spacer(first)}
          {rows.slice(first, first + shown).map((row, index) => (
            <tr key={keyOf(row)} aria-rowindex={first + index + 2}>
              {columns.map((column) => {
                const content = column.cell(row);
                return (
                  <td key={column.title} class={column.class} title={typeof content === "string" ? content : undefined}>
                    {content}
                  </td>
                );
              })}
            </tr>
          ))}
          {spacer(rows.length - first - shown)}
        </tbody>
      </table>
    </div>
  );
}

/** Sorts by the column that `sort` names; rows that are equal there keep their order. */
export function sorted<Row>(rows: Row[], columns: Column<Row>[], sort: string): Row[] {
  const sign = sort.startsWith("-") ? -1 : 1;
  const order = columns.find((column) => column.title === sort.replace(/^-/, ""))?.order;
  if (!order) return rows;
  const keyed = rows.map((row) => ({ row, key: order(row) }));
  return keyed.sort((a, b) => (a.key < b.key ? -sign : a.key > b.key ? sign : 0)).map((entry) => entry.row);
}
