// Edits an object as YAML. A change is reviewed as a diff before it is saved.

import { useEffect, useState } from "preact/hooks";
import { call } from "../../api/http.ts";
import { useLoad, useTask } from "../../api/load.ts";
import type { Item } from "../../api/watch.ts";
import { Code, Empty, Failure, Loading } from "../../components/basics.tsx";
import { toast } from "../../components/overlays.tsx";
import { visible } from "../../model/format.ts";

interface Draft {
  /** The text that the edit is based on. */
  original: string;
  text: string;
}

interface Conflict {
  /** The changes since `original`. */
  diff: string;
  /** The fields that both edits change. */
  fields: string[];
  current: string;
  /** `current` with the user's changes. */
  merged: string;
}

interface Outcome {
  diff?: string;
  conflict?: Conflict;
  warnings?: string[];
}

interface Props {
  item: Item;
  onClose: () => void;
}

const LINE_CLASSES: Record<string, string> = { "+": "added", "-": "removed", "@": "muted" };

/**
 * Unsaved edits by kind, namespace and name, so that they survive navigation and the replacement of the object.
 * They stay in memory, because they may hold Secrets.
 */
const drafts = new Map<string, Draft>();

const keyOf = ({ kind, namespace, name }: Item) => ({ kind, namespace, name });

export function Editor({ item, onClose }: Props) {
  const [isOpen, setOpen] = useState(item.kind !== "Secret");
  const { data, error } = useLoad(isOpen && item.uid, () => call<{ text: string }>("edit.open", keyOf(item)));
  if (!isOpen) {
    return (
      <Empty>
        The editor shows all values of this Secret.<button onClick={() => setOpen(true)}>Reveal and edit</button>
      </Empty>
    );
  }
  if (!data) return error ? <Failure problem={error} /> : <Loading />;
  return <Form key={item.uid} item={item} loaded={data.text} onClose={onClose} />;
}

function Form({ item, loaded, onClose }: Props & { loaded: string }) {
  const draftKey = JSON.stringify(keyOf(item));
  const [draft, setDraft] = useState(drafts.get(draftKey) ?? { original: loaded, text: loaded });
  const [outcome, setOutcome] = useState<Outcome>();
  const task = useTask();
  const isChanged = draft.text !== draft.original;
  useEffect(() => {
    const warn = (event: Event) => event.preventDefault();
    if (isChanged) addEventListener("beforeunload", warn);
    return () => removeEventListener("beforeunload", warn);
  }, [isChanged]);
  const edit = (next: Draft) => {
    if (next.text === next.original) drafts.delete(draftKey);
    else drafts.set(draftKey, next);
    setDraft(next);
    setOutcome(undefined);
  };
  const close = () => {
    drafts.delete(draftKey);
    onClose();
  };
  const submit = (sent: Draft, dryRun: boolean) =>
    task.run(async () => {
      edit(sent);
      const result = await call<Outcome>("edit.save", { ...keyOf(item), ...sent, dryRun });
      if (dryRun || result.conflict) return setOutcome(result);
      toast(`Saved ${item.name}`);
      close();
    });
  const { conflict, diff, warnings = [] } = outcome ?? {};
  const next = conflict
    ? {
        label: "Merge and review",
        isEnabled: true,
        run: () => submit({ original: conflict.current, text: conflict.merged }, true),
      }
    : {
        label: outcome ? "Save" : "Review changes",
        isEnabled: outcome ? !!diff : isChanged,
        run: () => submit(draft, !outcome),
      };
  // The second click of a double click would save before the user has seen the diff.
  const advance = (event: MouseEvent) => event.detail < 2 && next.run();
  const hint = item.kind === "Secret" ? "Values in data are base64. Add stringData to set them as text." : "";
  return (
    <>
      <Failure problem={task.error ?? (conflict && describe(conflict))} />
      {warnings.map((warning) => (
        <p key={warning} class="notice">
          Warning: {visible(warning)}
        </p>
      ))}
      <div class="card fill">
        {outcome ? (
          <Diff text={conflict?.diff ?? diff ?? ""} />
        ) : (
          <textarea
            class="code"
            aria-label="Manifest"
            spellcheck={false}
            autocapitalize="off"
            autocomplete="off"
            readOnly={task.isBusy}
            value={draft.text}
            onInput={(event) => edit({ ...draft, text: event.currentTarget.value })}
          />
        )}
        <div class="toolbar">
          <span class="muted grow">{outcome ? "Nothing has been saved yet." : hint}</span>
          <button onClick={close}>{isChanged ? "Discard" : "Cancel"}</button>
          {outcome && <button onClick={() => setOutcome(undefined)}>Back</button>}
          <button class="primary" disabled={!next.isEnabled} aria-busy={task.isBusy} onClick={advance}>
            {next.label}
          </button>
        </div>
      </div>
    </>
  );
}

function describe({ fields }: Conflict) {
  const hint =
    fields.length > 0
      ? `You have also changed ${fields.join(", ")}. A merge keeps your version there.`
      : "You have changed other fields. A merge keeps both changes.";
  return { code: 409, message: "The object has changed as shown below while you were editing it.", hint };
}

function Diff({ text }: { text: string }) {
  if (!text) return <Empty>This edit changes nothing.</Empty>;
  // The first two lines name the object.
  const lines = visible(text).trimEnd().split("\n").slice(2);
  return (
    <Code label="Diff">
      {lines.map((line, index) => (
        <div key={index} class={LINE_CLASSES[line.charAt(0)]}>
          {line}
        </div>
      ))}
    </Code>
  );
}
