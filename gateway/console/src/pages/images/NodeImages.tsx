// The image cache of a node, as `bossctl image` manages it.

import { call } from "../../api/http.ts";
import { useLoad } from "../../api/load.ts";
import { useRights } from "../../api/session.ts";
import { Card, Empty, Failure, Field, Loading } from "../../components/basics.tsx";
import { Icon } from "../../components/Icon.tsx";
import { fieldText, FormDialog, showDialog } from "../../components/overlays.tsx";
import { sorted, Table, type Column } from "../../components/Table.tsx";
import { bytes, plural, quantity, visible } from "../../model/format.ts";
import { matcher } from "../../model/search.ts";
import { useParam } from "../../router.ts";
import { useListed } from "../lists/useListed.ts";

interface Image {
  names?: string[];
  digest: string;
  size?: string;
  imported?: boolean;
}

/** One tag of an image, or its digest if it has none. */
type Row = Image & { name: string };

const COLUMNS: Column<Row>[] = [
  { title: "Name", class: "name", cell: (row) => visible(row.name), order: (row) => row.name },
  { title: "Digest", width: 180, class: "wide mono", cell: (row) => row.digest.slice(0, 19) },
  { title: "Source", width: 100, class: "wide", cell: (row) => (row.imported ? "Imported" : "Pulled") },
  { title: "Size", width: 100, cell: (row) => bytes(quantity(row.size)), order: (row) => quantity(row.size) },
];

function rowsOf(image: Image): Row[] {
  const tags = image.names?.filter((name) => !name.includes("@")) ?? [];
  return (tags.length > 0 ? tags : [image.names?.[0] ?? image.digest]).map((name) => ({ ...image, name }));
}

export function NodeImages() {
  const can = useRights("");
  const [chosen, choose] = useParam("node");
  const [query] = useParam("q");
  const [chosenSort, setSort] = useParam("cacheSort");
  const sort = chosenSort || "Name";
  const nodes = useListed(["Node"])
    .items.map((item) => item.name)
    .filter((name) => can?.("get", "nodes/images", name))
    .sort();
  const node = nodes.includes(chosen) ? chosen : nodes[0];
  const { data, error, reload } = useLoad(node ?? false, () => call<{ images: Image[] }>("images", { name: node }), {
    everyMs: 10_000,
  });
  if (!node) return null;
  const all = data?.images.flatMap(rowsOf) ?? [];
  const matches = matcher(query);
  const rows = sorted(
    all.filter((row) => matches(row.name.toLowerCase())),
    COLUMNS,
    sort,
  );
  const mayDelete = can?.("delete", "nodes/images", node);
  const remove = ({ name }: Row) => (
    <button
      class="plain"
      aria-label={`Remove ${name}`}
      onClick={() => showDialog(<RemoveDialog node={node} image={name} onDone={reload} />)}
    >
      <Icon name="trash" />
    </button>
  );
  const columns = mayDelete ? [...COLUMNS, { title: "Actions", width: 44, class: "controls", cell: remove }] : COLUMNS;
  const controls = (
    <span class="buttons">
      <select aria-label="Node" value={node} onChange={(event) => choose(event.currentTarget.value)}>
        {nodes.map((name) => (
          <option key={name}>{name}</option>
        ))}
      </select>
      {can?.("create", "nodes/images", node) && (
        <button onClick={() => showDialog(<PullDialog node={node} onDone={reload} />)}>Pull</button>
      )}
      {mayDelete && <button onClick={() => showDialog(<RemoveDialog node={node} onDone={reload} />)}>Prune</button>}
    </span>
  );
  return (
    <Card title="Node cache" aside={controls}>
      <Failure problem={error} />
      {rows.length > 0 && (
        <Table
          label={`Images on ${node}`}
          columns={columns}
          rows={rows}
          keyOf={(row) => row.name}
          sort={sort}
          onSort={setSort}
        />
      )}
      {rows.length === 0 &&
        !error &&
        (data ? <Empty>{all.length > 0 ? "No images match" : "No images"}</Empty> : <Loading />)}
    </Card>
  );
}

interface DialogProps {
  node: string;
  onDone: () => void;
}

function PullDialog({ node, onDone }: DialogProps) {
  const pull = async (fields: FormData) => {
    const image = fieldText(fields, "image");
    await call("image.pull", { name: node, image });
    onDone();
    return `Pulled ${image}`;
  };
  return (
    <FormDialog title={`Pull an image on ${node}`} verb="Pull" onSubmit={pull}>
      <Field label="Image" hint="To pull with your own credentials, use bossctl image pull.">
        <input name="image" placeholder="debian:12" required />
      </Field>
    </FormDialog>
  );
}

/** Without an image, it removes all that no container uses. */
function RemoveDialog({ node, image, onDone }: DialogProps & { image?: string }) {
  const remove = async () => {
    const { digests = [], size } = await call<{ digests?: string[]; size?: string }>(
      image ? "image.remove" : "image.prune",
      { name: node, image },
    );
    onDone();
    return `Removed ${image ?? plural(digests.length, "image")}, and freed ${bytes(quantity(size))}`;
  };
  return (
    <FormDialog
      title={`Remove ${image ?? "all unused images"} from ${node}?`}
      verb="Remove"
      isDestructive
      onSubmit={remove}
    >
      <p>The node pulls an image again when a sandbox needs it. An imported image must be imported again.</p>
    </FormDialog>
  );
}
