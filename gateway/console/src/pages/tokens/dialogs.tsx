// The dialogs that create and revoke tokens.

import { useState } from "preact/hooks";
import { call } from "../../api/http.ts";
import { Field } from "../../components/basics.tsx";
import { fieldText, FormDialog } from "../../components/overlays.tsx";

const HOLDERS = { serviceAccount: "Service account", user: "User", node: "Node that joins the cluster" };

export type Holder = keyof typeof HOLDERS;

export interface Token {
  token: string;
  tokenId: string;
  expiresAt: string;
}

interface CreateProps {
  holders: Holder[];
  namespace: string;
  onCreate: (token: Token) => void;
}

export function CreateDialog({ holders, namespace, onCreate }: CreateProps) {
  const [holder, setHolder] = useState(holders[0]);
  const create = async (fields: FormData) => {
    const [name, lifetime, groups = ""] = ["name", "lifetime", "groups"].map((field) => fieldText(fields, field));
    onCreate(
      await call<Token>("token.create", {
        holder,
        namespace,
        name,
        lifetime,
        groups: groups.split(/\s*,\s*/).filter(Boolean),
      }),
    );
    return "Created the token";
  };
  const hints = {
    serviceAccount: `In the namespace ${namespace}.`,
    user: "The token has this user's permissions.",
    node: "Empty: any name. The token can be used once.",
  };
  return (
    <FormDialog title="Create a token" verb="Create" onSubmit={create}>
      <Field label="For">
        <select value={holder} onChange={(event) => setHolder(event.currentTarget.value as Holder)}>
          {holders.map((value) => (
            <option key={value} value={value}>
              {HOLDERS[value]}
            </option>
          ))}
        </select>
      </Field>
      <Field label="Name" hint={holder && hints[holder]}>
        <input name="name" required={holder !== "node"} autocomplete="off" />
      </Field>
      {holder === "user" && (
        <Field label="Groups" hint="Separated by commas.">
          <input name="groups" />
        </Field>
      )}
      <Field label="Lifetime" hint="30m, 12h.">
        <input name="lifetime" defaultValue="1h" required />
      </Field>
    </FormDialog>
  );
}

export function RevokeDialog() {
  const [type, setType] = useState("bearerToken");
  const revoke = async (fields: FormData) => {
    const target = fieldText(fields, "target");
    await call("token.revoke", { credential: { [type]: target }, reason: fieldText(fields, "reason") });
    return `Revoked ${type === "user" ? "the credentials of" : "token"} ${target}`;
  };
  return (
    <FormDialog title="Revoke credentials" verb="Revoke" isDestructive onSubmit={revoke}>
      <Field label="Scope">
        <select value={type} onChange={(event) => setType(event.currentTarget.value)}>
          <option value="bearerToken">One token</option>
          <option value="user">All tokens and certificates of a user</option>
        </select>
      </Field>
      <Field
        label={type === "user" ? "User" : "Token ID"}
        hint={type === "user" ? "A name, or system:serviceaccount:NAMESPACE:NAME." : undefined}
      >
        <input name="target" required autocomplete="off" />
      </Field>
      <Field label="Reason">
        <input name="reason" />
      </Field>
    </FormDialog>
  );
}

export function RevokeJoinTokenDialog({ id, onDone }: { id: string; onDone: () => void }) {
  const revoke = async () => {
    await call("token.revoke", { credential: { joinToken: id } });
    onDone();
    return `Revoked join token ${id}`;
  };
  return (
    <FormDialog title={`Revoke join token ${id}?`} verb="Revoke" isDestructive onSubmit={revoke}>
      <p>Machines that have already joined with it stay in the cluster.</p>
    </FormDialog>
  );
}
