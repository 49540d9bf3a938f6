// The entries of a ConfigMap or Secret. A Secret's value is requested only when the user asks for it.

import { useState } from "preact/hooks";
import { call } from "../../api/http.ts";
import { useLoad } from "../../api/load.ts";
import { useRights } from "../../api/session.ts";
import type { Configuration } from "../../api/types.ts";
import type { Item } from "../../api/watch.ts";
import { Card, Code, Empty, Failure } from "../../components/basics.tsx";
import { copy } from "../../components/overlays.tsx";
import { download } from "../../download.ts";
import { bytes, fromBase64, textOf, visible } from "../../model/format.ts";

export function Data({ item }: { item: Item<Configuration> }) {
  const mayReveal = !!useRights(item.namespace)?.("get", "secrets", item.name);
  const { data = {}, binaryData = {} } = item.object ?? {};
  const entries = [
    ...Object.entries(data).map(([name, text]) =>
      item.kind === "Secret" ? (
        <SecretEntry key={item.uid + name} item={item} name={name} placeholder={text} mayReveal={mayReveal} />
      ) : (
        <Entry key={name} name={name} text={text} />
      ),
    ),
    ...Object.entries(binaryData).map(([name, base64]) => <Entry key={name} name={name} base64={base64} />),
  ];
  return entries.length > 0 ? entries : <Empty>It has no data.</Empty>;
}

interface EntryProps {
  name: string;
  text?: string;
  /** The value, if it is not text. */
  base64?: string;
  onHide?: () => void;
}

function Entry({ name, text, base64, onHide }: EntryProps) {
  const buttons = (
    <span class="buttons">
      {text !== undefined && <button onClick={() => copy(text, name)}>Copy</button>}
      <button onClick={() => download(name, text ?? fromBase64(base64))}>Download</button>
      {onHide && <button onClick={onHide}>Hide</button>}
    </span>
  );
  return (
    <Card title={name} aside={buttons}>
      {text === undefined ? (
        <p class="prose muted">{bytes(fromBase64(base64).length)} of binary data</p>
      ) : (
        <Code label={`Value of ${name}`}>{visible(text)}</Code>
      )}
    </Card>
  );
}

interface SecretProps {
  item: Item;
  name: string;
  placeholder: string;
  mayReveal: boolean;
}

function SecretEntry({ item, name, placeholder, mayReveal }: SecretProps) {
  const [isShown, setShown] = useState(false);
  const params = { namespace: item.namespace, name: item.name, key: name };
  const { data, error } = useLoad(isShown && params, () => call<{ value: string }>("secret.reveal", params), {
    version: item,
  });
  if (data) return <Entry name={name} text={textOf(data.value)} base64={data.value} onHide={() => setShown(false)} />;
  return (
    <Card title={name} aside={mayReveal && <button onClick={() => setShown(true)}>Reveal</button>}>
      <Failure problem={error} />
      <p class="prose muted">{placeholder}</p>
    </Card>
  );
}
