// Applies manifests, as `bossctl apply` does and with its messages.

import { useState } from "preact/hooks";
import { call, type Problem } from "../api/http.ts";
import { useTask } from "../api/load.ts";
import { useNamespace, useSession } from "../api/session.ts";
import { Card, Check, Failure, ObjectLink, Status, Title } from "../components/basics.tsx";
import { visible } from "../model/format.ts";
import type { Reference } from "../model/kinds.ts";

interface Outcome {
  results: (Reference & { effect?: string; error?: Problem })[];
  warnings?: string[];
  dryRun: boolean;
}

const EXAMPLE = `apiVersion: v1
kind: Pod
metadata:
  name: web
spec:
  containers:
    - name: web
      image: nginx`;

/** Outlives the page, so that following a link of the result does not lose the text. It is not stored: it may hold Secrets. */
let draft = "";

/** Decodes a file in UTF-8 or UTF-16, as `bossctl apply` does. */
async function readText(file: File): Promise<string> {
  const bytes = new Uint8Array(await file.arrayBuffer());
  const isLittleEndian = bytes[0] === 0xff || bytes[1] === 0;
  const isBigEndian = bytes[0] === 0xfe || bytes[0] === 0;
  const encoding = isBigEndian ? "utf-16be" : isLittleEndian ? "utf-16le" : "utf-8";
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(bytes);
  } catch {
    throw new Error(`${file.name} is not UTF-8 text: save the file as UTF-8`);
  }
}

export function ApplyPage() {
  const fallback = useSession().namespace || "default";
  const namespace = useNamespace()[0] || fallback;
  const [text, setText] = useState(draft);
  const [force, setForce] = useState(false);
  const [outcome, setOutcome] = useState<Outcome>();
  const task = useTask();
  const edit = (edited: string) => setText((draft = edited));
  const apply = (dryRun: boolean) =>
    task.run(async () => {
      setOutcome(undefined);
      setOutcome({ ...(await call<Outcome>("apply", { namespace, text, dryRun, force })), dryRun });
    });
  const open = ({ currentTarget: input }: { currentTarget: HTMLInputElement }) =>
    task.run(async () => {
      const file = input.files?.[0];
      if (file) edit(await readText(file));
    });
  return (
    <>
      <Title>Apply a manifest</Title>
      <div class="card fill">
        <div class="toolbar">
          <span class="muted grow">
            YAML or JSON, of Kubernetes or Boss. Objects without a namespace go into <b>{namespace}</b>.
          </span>
          <input type="file" aria-label="Open a file" accept=".yaml,.yml,.json" onChange={open} />
        </div>
        <textarea
          class="code"
          aria-label="Manifest"
          placeholder={EXAMPLE}
          spellcheck={false}
          autocapitalize="off"
          value={text}
          onInput={(event) => edit(event.currentTarget.value)}
        />
        <div class="toolbar">
          <span class="grow">
            <Check checked={force} onChange={setForce}>
              Force conflicts with other field managers
            </Check>
          </span>
          <button disabled={!text.trim()} onClick={() => apply(true)}>
            Dry run
          </button>
          <button class="primary" disabled={!text.trim()} aria-busy={task.isBusy} onClick={() => apply(false)}>
            Apply
          </button>
        </div>
      </div>
      <Failure problem={task.error} />
      <div role="status">{outcome && <Results {...outcome} />}</div>
    </>
  );
}

function Results({ results, warnings = [], dryRun }: Outcome) {
  return (
    <Card title={dryRun ? "Dry run: nothing was changed" : "Result"}>
      <ul class="rows events">
        {results.map(({ effect = "failed", error, ...object }, index) => (
          <li key={index}>
            <Status tone={error ? "bad" : effect === "unchanged" ? "idle" : "ok"} label={effect} />
            <span class="cause">
              {error || dryRun ? (
                visible(`${object.kind}/${object.name}`)
              ) : (
                <ObjectLink to={object}>{`${object.kind}/${object.name}`}</ObjectLink>
              )}
              {error && `: ${visible([error.message, error.hint].filter(Boolean).join("\n"))}`}
            </span>
          </li>
        ))}
        {warnings.map((warning) => (
          <li key={warning}>
            <Status tone="busy" label="warning" />
            <span class="cause">{visible(warning)}</span>
          </li>
        ))}
      </ul>
    </Card>
  );
}
