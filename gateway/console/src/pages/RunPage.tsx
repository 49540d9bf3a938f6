// The form that runs a sandbox.

import { useState } from "preact/hooks";
import { call } from "../api/http.ts";
import { useLoad, useTask } from "../api/load.ts";
import { useNamespace, useSession } from "../api/session.ts";
import type { Node } from "../api/types.ts";
import { Failure, Field, Title } from "../components/basics.tsx";
import { fieldText } from "../components/overlays.tsx";
import { splitWords } from "../model/words.ts";
import { link, navigate, useParam } from "../router.ts";
import { useListed } from "./lists/useListed.ts";

const IMAGES_MAX = 100;

interface Classes {
  items?: { class: string; nodesAvailable?: number }[];
}

function port(text: string): number {
  if (!/^\d+$/.test(text) || +text < 1 || +text > 65535)
    throw new Error(`Ports: ${text} is not a number from 1 to 65535.`);
  return +text;
}

function read(fields: FormData) {
  const text = (name: string) => fieldText(fields, name);
  const list = (name: string) =>
    text(name)
      .split(/[\s,]+/)
      .filter(Boolean);
  return {
    namespace: text("namespace"),
    name: text("name"),
    image: text("image"),
    class: text("class"),
    command: splitWords(text("command")),
    env: text("env"),
    cpu: text("cpu"),
    memory: text("memory"),
    lifetime: text("lifetime"),
    idle: text("idle"),
    egress: text("egress") === "hosts" ? list("hosts") : list("egress"),
    ports: list("ports").map(port),
  };
}

export function RunPage() {
  const fallback = useSession().namespace || "default";
  const [filter] = useNamespace();
  const namespace = useParam("namespace")[0] || filter || fallback;
  const [image] = useParam("image");
  const [chosenClass, setClass] = useState(useParam("class")[0] || "container");
  const [egress, setEgress] = useState("");
  const classes = useLoad("classes", () => call<Classes>("classes")).data?.items ?? [];
  const isAvailable = (name: string) => classes.some((entry) => entry.class === name && entry.nodesAvailable);
  const nodes = useListed<Node>(["Node"]).items;
  const images = new Set(
    nodes.flatMap((node) => node.object?.status?.images ?? []).flatMap((nodeImage) => nodeImage.names ?? []),
  );
  const task = useTask();
  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    const fields = new FormData(event.currentTarget as HTMLFormElement);
    task.run(async () => {
      const created = await call<{ namespace: string; name: string }>("run", read(fields));
      navigate(link(["sandboxes", created.namespace, created.name]));
    });
  };
  const isProcess = chosenClass === "process";
  return (
    <>
      <Title>Run a sandbox</Title>
      <form class="card form" onSubmit={submit} spellcheck={false} autocomplete="off" autocapitalize="off">
        <fieldset>
          <legend>What to run</legend>
          <Field label="Image" hint={isProcess ? "A process is a program of the node, and has no image." : undefined}>
            <input
              name="image"
              list="images"
              defaultValue={image}
              placeholder="debian:12"
              required
              disabled={isProcess}
            />
          </Field>
          <datalist id="images">
            {[...images].slice(0, IMAGES_MAX).map((name) => (
              <option key={name} value={name} />
            ))}
          </datalist>
          <Field label="Class">
            <select name="class" value={chosenClass} onChange={(event) => setClass(event.currentTarget.value)}>
              {[...new Set(["container", ...classes.map((entry) => entry.class), chosenClass])].map((name) => (
                <option key={name} value={name}>
                  {classes.length === 0 || isAvailable(name) ? name : `${name} (no node has it)`}
                </option>
              ))}
            </select>
          </Field>
          <Field
            label="Command"
            hint="Quote as in a shell. For pipes and $VAR, use sh -c '...'. Empty: the image's command."
          >
            <input name="command" class="mono" required={isProcess} />
          </Field>
          <Field label="Environment" hint="NAME=VALUE on each line.">
            <textarea name="env" class="mono" rows={1} />
          </Field>
          <Field label="Name">
            <input name="name" placeholder="Generated" />
          </Field>
          <Field label="In namespace">
            <input key={namespace} name="namespace" defaultValue={namespace} required />
          </Field>
        </fieldset>
        <fieldset>
          <legend>Limits and lifetime</legend>
          <Field label="CPU limit" hint="In cores: 0.5, 2.">
            <input name="cpu" placeholder="None" />
          </Field>
          <Field label="Memory limit" hint="512Mi, 2Gi.">
            <input name="memory" placeholder="None" />
          </Field>
          <Field label="Lifetime" hint="Until it is deleted: 30m, 2h, 7d.">
            <input name="lifetime" placeholder="Unlimited" />
          </Field>
          <Field label="Suspend when idle" hint="Any use wakes it: 90s, 5m.">
            <input name="idle" placeholder="Never" />
          </Field>
        </fieldset>
        <fieldset>
          <legend>Network</legend>
          <Field label="Egress" hint="Where the sandbox may connect to.">
            <select name="egress" value={egress} onChange={(event) => setEgress(event.currentTarget.value)}>
              <option value="">The cluster's default</option>
              <option value="internet">The internet</option>
              <option value="hosts">Listed hosts only</option>
              <option value="none">Nowhere</option>
            </select>
          </Field>
          <Field label="Ports" hint="Each gets a link: 8000, 3000.">
            <input name="ports" />
          </Field>
          {egress === "hosts" && (
            <Field label="Allowed hosts" hint="HOST, HOST:PORT or CIDR, separated by commas.">
              <input name="hosts" pattern=".*[^\s,].*" placeholder="pypi.org:443" required />
            </Field>
          )}
        </fieldset>
        <Failure problem={task.error} />
        <footer>
          <button class="primary" aria-busy={task.isBusy}>
            Run
          </button>
        </footer>
      </form>
    </>
  );
}
