// The routing rules of an Ingress.

import type { Ingress, IngressBackend } from "../../api/types.ts";
import type { Item } from "../../api/watch.ts";
import { Card, ObjectLink } from "../../components/basics.tsx";
import { Table, type Column } from "../../components/Table.tsx";
import { visible } from "../../model/format.ts";

interface Route {
  host?: string;
  path?: string;
  pathType?: string;
  backend?: IngressBackend;
}

export function Routes({ item: { namespace, object } }: { item: Item<Ingress> }) {
  const { rules = [], defaultBackend } = object?.spec ?? {};
  const routes: Route[] = rules.flatMap(({ host, http }) => http?.paths?.map((path) => ({ host, ...path })) ?? []);
  if (defaultBackend) routes.push({ pathType: "Default", backend: defaultBackend });
  const service = ({ backend }: Route) => {
    const { name, port } = backend?.service ?? {};
    return (
      name && (
        <ObjectLink to={{ kind: "Service", namespace, name }}>{`${name}:${port?.number ?? port?.name}`}</ObjectLink>
      )
    );
  };
  const columns: Column<Route>[] = [
    { title: "Host", cell: (route) => route.host ?? "*" },
    { title: "Path", cell: (route) => visible(route.path ?? "/") },
    { title: "Match", class: "wide", cell: (route) => route.pathType },
    { title: "Service", cell: service },
  ];
  return (
    <Card title="Routes">
      <Table label="Routing rules" columns={columns} rows={routes} keyOf={(route) => `${routes.indexOf(route)}`} />
    </Card>
  );
}
