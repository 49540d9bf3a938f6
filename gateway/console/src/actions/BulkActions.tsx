// Takes one action on several objects.

import { useState } from "preact/hooks";
import { problemOf } from "../api/http.ts";
import type { Can } from "../api/session.ts";
import type { Item } from "../api/watch.ts";
import { Code } from "../components/basics.tsx";
import { FormDialog, showDialog } from "../components/overlays.tsx";
import { count, plural, visible } from "../model/format.ts";
import { titleOf } from "../model/kinds.ts";
import { actionsOf } from "./catalog.tsx";
import { consequence } from "./dialogs.tsx";

/** Leaves the page two of the browser's six connections. */
const CONCURRENCY = 4;
const ERRORS_SHOWN = 10;
const DESTRUCTIVE = ["Delete", "Stop", "Restart"];

interface Operation {
  item: Item;
  perform: () => Promise<unknown>;
}

const nameOf = (item: Item) => `${item.kind} ${[item.namespace, titleOf(item)].filter(Boolean).join("/")}`;

/** Offers each action that applies to at least one of the objects. */
export function BulkActions({ items, can, onClear }: { items: Item[]; can: Can; onClear: () => void }) {
  const byVerb: Record<string, Operation[]> = {};
  for (const item of items) {
    for (const { label, perform } of actionsOf(item, can)) {
      if (perform) (byVerb[label] ??= []).push({ item, perform });
    }
  }
  return (
    <div class="buttons" role="group" aria-label="Selection">
      <b>{count(items.length)} selected</b>
      {Object.entries(byVerb).map(([verb, operations]) => (
        <button
          key={verb}
          class={verb === "Delete" ? "destructive" : undefined}
          onClick={() => showDialog(<BulkDialog verb={verb} operations={operations} onDone={onClear} />)}
        >
          {operations.length < items.length ? `${verb} ${count(operations.length)}` : verb}
        </button>
      ))}
      <button onClick={onClear}>Clear selection</button>
    </div>
  );
}

function BulkDialog({ verb, operations, onDone }: { verb: string; operations: Operation[]; onDone: () => void }) {
  // After a partial failure, the button retries only what has failed.
  const [remaining, setRemaining] = useState(operations);
  const [done, setDone] = useState(0);
  const submit = async () => {
    const queue = remaining.values();
    const failed: (Operation & { message: string })[] = [];
    const worker = async () => {
      for (const operation of queue) {
        await operation.perform().then(
          () => setDone((before) => before + 1),
          (error) => failed.push({ ...operation, message: problemOf(error).message }),
        );
      }
    };
    await Promise.all(Array.from({ length: CONCURRENCY }, worker));
    if (failed.length > 0) {
      setRemaining(failed);
      const errors = failed.slice(0, ERRORS_SHOWN).map(({ item, message }) => `${nameOf(item)}: ${message}`);
      throw new Error([`${count(failed.length)} failed.`, ...errors].join("\n"));
    }
    onDone();
    return `${verb}: done for ${plural(operations.length, "object")}`;
  };
  // Without the owner, all sandboxes have the same text.
  const effects = new Set(remaining.map(({ item }) => consequence({ ...item, owner: undefined })));
  return (
    <FormDialog
      title={`${verb} ${plural(remaining.length, "object")}?`}
      verb={verb}
      isDestructive={DESTRUCTIVE.includes(verb)}
      onSubmit={submit}
    >
      <Code label="Objects">{visible(remaining.map(({ item }) => nameOf(item)).join("\n"))}</Code>
      {verb === "Delete" && <p>For each object: {[...effects].join(" Or: ")} This cannot be undone.</p>}
      {done > 0 && <p>{`${count(done)} of ${count(operations.length)} done`}</p>}
    </FormDialog>
  );
}
