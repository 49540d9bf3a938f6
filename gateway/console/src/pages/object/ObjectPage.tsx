// The page of one object: its state, its actions, and the tabs that the user may use.

import type { VNode } from "preact";
import { ActionButtons } from "../../actions/Actions.tsx";
import { useRights, type Can } from "../../api/session.ts";
import type { Pod } from "../../api/types.ts";
import { useWatch, type Item } from "../../api/watch.ts";
import { UsageCharts } from "../../charts/UsageCharts.tsx";
import { Empty, Failure, Loading, Status, Title } from "../../components/basics.tsx";
import { Icon } from "../../components/Icon.tsx";
import { visible } from "../../model/format.ts";
import { healthOf } from "../../model/health.ts";
import { KINDS, pageOf, titleOf, WORKLOADS, type Kind } from "../../model/kinds.ts";
import { link, navigate } from "../../router.ts";
import { BuildLogs } from "../images/Build.tsx";
import { LISTS } from "../lists/lists.tsx";
import { Logs } from "../logs/Logs.tsx";
import { ReplicaLogs } from "../logs/ReplicaLogs.tsx";
import { Commands } from "../sandbox/Commands.tsx";
import { Egress } from "../sandbox/Egress.tsx";
import { Files } from "../sandbox/Files.tsx";
import { InContainer } from "../sandbox/InContainer.tsx";
import { SandboxSummary } from "../sandbox/SandboxSummary.tsx";
import { Screen } from "../sandbox/Screen.tsx";
import { Terminal } from "../sandbox/Terminal.tsx";
import { Audit } from "./Audit.tsx";
import { Editor } from "./Editor.tsx";
import { Manifest } from "./Manifest.tsx";
import { Summary } from "./Summary.tsx";

const REPLICATED: Kind[] = [...WORKLOADS, "Service"];

interface Props {
  kind: Kind;
  namespace: string;
  name: string;
  tab: string;
}

/** Returns the tabs, keyed by the last segment of their URL. */
function tabsOf(item: Item, can: Can, canReadAudit: boolean): Map<string, VNode> {
  const pod = item.kind === "Pod" && (item as Item<Pod>);
  const tabs = new Map([["", pod ? <SandboxSummary item={pod} /> : <Summary item={item} />]]);
  if (pod && can("get", "pods/log", item.name)) tabs.set("logs", <InContainer item={pod} tab={Logs} />);
  if (can("get", "pods/log")) {
    if (REPLICATED.includes(item.kind)) tabs.set("logs", <ReplicaLogs key={item.uid} item={item} />);
    if (item.kind === "Build") tabs.set("logs", <BuildLogs key={item.uid} item={item} />);
  }
  if (pod && can("create", "pods/exec", item.name)) {
    tabs.set("terminal", <InContainer item={pod} tab={Terminal} />);
    tabs.set("commands", <InContainer item={pod} tab={Commands} />);
    tabs.set("files", <InContainer item={pod} tab={Files} />);
    tabs.set("screen", <InContainer item={pod} tab={Screen} />);
  }
  if (pod && (pod.object as Pod).spec?.network?.mode === "nat" && can("get", "pods/log", item.name)) {
    tabs.set("egress", <InContainer item={pod} tab={Egress} />);
  }
  if (item.kind === "Node" || (pod && item.cells.NODE)) tabs.set("usage", <UsageCharts item={item} showsAll />);
  tabs.set("manifest", <Manifest item={item} />);
  if (canReadAudit) tabs.set("audit", <Audit of={item} />);
  return tabs;
}

export function ObjectPage({ kind, namespace, name, tab }: Props) {
  const { items, isLoaded, error } = useWatch([kind], { namespace, name });
  const can = useRights(namespace);
  const canReadAudit = !!useRights("")?.("get", "/audit");
  const [item] = items;
  const { list, noun } = KINDS[kind];
  const health = item && healthOf(item);
  const tabs = item && can && tabsOf(item, can, canReadAudit);
  const body = () => {
    if (error) return <Failure problem={error} />;
    if (!isLoaded || !can) return <Loading />;
    if (item && tab === "edit") return <Editor item={item} onClose={() => navigate(pageOf(item, "manifest") ?? "")} />;
    if (tabs) return tabs.get(tab) ?? <Empty>This tab does not exist, or you lack permission to use it.</Empty>;
    return (
      <>
        <Empty>
          <span>{`This ${noun} does not exist. It may have been deleted.`}</span>
          {kind === "Pod" && <a href={link(["history", namespace, name])}>Show its record</a>}
        </Empty>
        {canReadAudit && <Audit of={{ kind, namespace, name }} />}
      </>
    );
  };
  return (
    <>
      <div class="heading">
        <div>
          <p class="crumbs">
            <a href={link([list])}>{LISTS.find((entry) => entry.path === list)?.title}</a>
            {namespace && <a href={link([list], { ns: namespace })}>{visible(namespace)}</a>}
            {list === "workloads" && <span>{kind}</span>}
          </p>
          <div class="title">
            <Title>{visible(item ? titleOf(item) : name)}</Title>
            <span role="status">{health && <Status {...health} />}</span>
          </div>
        </div>
        <div class="buttons">{item && <ActionButtons item={item} />}</div>
      </div>
      {health?.cause && (
        <div class={`notice ${health.tone}`}>
          <Icon name="alert" />
          <p>{visible(health.cause)}</p>
        </div>
      )}
      {tabs && (
        <nav class="tabs" aria-label={`This ${noun}`}>
          {[...tabs.keys()].map((path) => (
            <a
              key={path}
              href={pageOf(item, ...(path ? [path] : []))}
              aria-current={path === (tab === "edit" ? "manifest" : tab) ? "page" : undefined}
            >
              {path ? path.charAt(0).toUpperCase() + path.slice(1) : "Summary"}
            </a>
          ))}
        </nav>
      )}
      {body()}
    </>
  );
}
