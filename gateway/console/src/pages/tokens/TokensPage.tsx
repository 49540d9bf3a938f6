// Creates and revokes tokens, and lists join tokens and revocations.

import { useState } from "preact/hooks";
import { call } from "../../api/http.ts";
import { useLoad } from "../../api/load.ts";
import { useNamespace, useRights, useSession } from "../../api/session.ts";
import { Card, Code, Empty, Facts, Failure, Loading, Title } from "../../components/basics.tsx";
import { Icon } from "../../components/Icon.tsx";
import { copy, showDialog } from "../../components/overlays.tsx";
import { sorted, Table, type Column } from "../../components/Table.tsx";
import { age, text } from "../lists/columns.tsx";
import { useListed } from "../lists/useListed.ts";
import { CreateDialog, RevokeDialog, RevokeJoinTokenDialog, type Holder, type Token } from "./dialogs.tsx";

/** The columns of `bossctl token list`. */
const JOIN_COLUMNS = ["ID", "For", "State", "Used by", "Expires", "Created by"].map(
  (title, index): Column<string[]> => ({
    title,
    class: index > 2 ? "wider" : undefined,
    width: title === "Expires" ? 190 : undefined,
    cell: (row) => row[index],
  }),
);

const REVOCATION_COLUMNS = [
  text("Revokes", undefined, (_, item) => item.cells.REVOKES, ""),
  text("By", 140, (_, item) => item.cells.BY),
  text("Reason", undefined, (_, item) => item.cells.REASON),
  age,
];

/** What the user may do on this page. */
export function useTokenPermissions() {
  const fallback = useSession().namespace || "default";
  const namespace = useNamespace()[0] || fallback;
  const inNamespace = useRights(namespace);
  const inCluster = useRights("");
  const holders: Holder[] = [];
  if (inNamespace?.("create", "serviceaccounts/token")) holders.push("serviceAccount");
  if (inCluster?.("impersonate", "users")) holders.push("user");
  if (inCluster?.("update", "controlplanes")) holders.push("node");
  const mayRevoke = inCluster?.("create", "revocations");
  const hasAny = holders.length > 0 || mayRevoke || inCluster?.("list", "revocations");
  return { namespace, holders, mayRevoke, hasAny, isKnown: !!inNamespace };
}

export function TokensPage() {
  const { namespace, holders, mayRevoke, hasAny, isKnown } = useTokenPermissions();
  const [created, setCreated] = useState<Token>();
  if (!isKnown) return <Loading />;
  const create = () => showDialog(<CreateDialog holders={holders} namespace={namespace} onCreate={setCreated} />);
  return (
    <>
      <div class="heading">
        <Title>Tokens</Title>
        <div class="buttons">
          {holders.length > 0 && <button onClick={create}>Create token</button>}
          {mayRevoke && (
            <button class="destructive" onClick={() => showDialog(<RevokeDialog />)}>
              Revoke
            </button>
          )}
        </div>
      </div>
      {hasAny ? (
        <p class="muted">
          The cluster keeps no list of the tokens of users and service accounts. Keep a token's ID to revoke it later.
        </p>
      ) : (
        <Empty>{`You may not create tokens in the namespace ${namespace}.`}</Empty>
      )}
      {created && <NewToken {...created} onClose={() => setCreated(undefined)} />}
      {holders.includes("node") && <JoinTokens version={created} />}
      <Revocations />
    </>
  );
}

function NewToken({ token, tokenId, expiresAt, onClose }: Token & { onClose: () => void }) {
  const buttons = (
    <span class="buttons">
      It is shown only once.<button onClick={() => copy(token, "the token")}>Copy</button>
      <button onClick={onClose}>Done</button>
    </span>
  );
  return (
    <Card title="New token" aside={buttons}>
      <Facts facts={{ ID: tokenId, Expires: new Date(expiresAt).toLocaleString("sv") }} />
      <Code label="Token">{token}</Code>
    </Card>
  );
}

function JoinTokens({ version }: { version: unknown }) {
  const { data, error, reload } = useLoad("tokens", () => call<{ rows: string[][] }>("tokens"), {
    everyMs: 10_000,
    version,
  });
  const revoke = ([id = "", , state]: string[]) =>
    state !== "revoked" && (
      <button
        class="plain"
        aria-label={`Revoke ${id}`}
        onClick={() => showDialog(<RevokeJoinTokenDialog id={id} onDone={reload} />)}
      >
        <Icon name="trash" />
      </button>
    );
  const columns = [...JOIN_COLUMNS, { title: "Actions", width: 44, class: "controls", cell: revoke }];
  return (
    <Card title="Join tokens">
      <Failure problem={error} />
      {data?.rows.length ? (
        <Table label="All join tokens" columns={columns} rows={data.rows} keyOf={([id = ""]) => id} />
      ) : (
        !error && (data ? <Empty>None</Empty> : <Loading />)
      )}
    </Card>
  );
}

function Revocations() {
  const { items, isLoaded, isAllowed, error } = useListed(["Revocation"]);
  if (!isAllowed) return null;
  return (
    <Card title="Revocations">
      <Failure problem={error} />
      {items.length > 0 && (
        <Table
          label="All revocations"
          columns={REVOCATION_COLUMNS}
          rows={sorted(items, REVOCATION_COLUMNS, "Age")}
          keyOf={(item) => item.uid}
        />
      )}
      {items.length === 0 && (isLoaded ? <Empty>None</Empty> : <Loading />)}
    </Card>
  );
}
