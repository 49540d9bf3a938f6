// An object as YAML, as `bossctl get -o yaml` prints it, but without the values of a Secret.

import { call } from "../../api/http.ts";
import { useLoad } from "../../api/load.ts";
import type { Item } from "../../api/watch.ts";
import { Code, Failure, Loading } from "../../components/basics.tsx";
import { copy } from "../../components/overlays.tsx";
import { visible } from "../../model/format.ts";

function highlight(line: string) {
  const [, indent, key, rest] = /^([ -]*)([\w./-]+:)((?: .*)?)$/.exec(line) ?? [];
  return key ? [indent, <span class="key">{key}</span>, `${rest}\n`] : `${line}\n`;
}

export function Manifest({ item }: { item: Item }) {
  const key = { kind: item.kind, namespace: item.namespace, name: item.name };
  const { data, error } = useLoad(key, () => call<{ yaml: string }>("manifest", key), { version: item });
  if (!data) return error ? <Failure problem={error} /> : <Loading />;
  return (
    <div class="card fill">
      <div class="toolbar">
        <button onClick={() => copy(data.yaml, "the manifest")}>Copy</button>
      </div>
      <Code label="YAML">{visible(data.yaml).trimEnd().split("\n").map(highlight)}</Code>
    </div>
  );
}
