// The frame around every page: navigation, the namespace filter, and the warning that data is stale.

import { useErrorBoundary, useLayoutEffect, useRef } from "preact/hooks";
import { problemOf } from "../api/http.ts";
import { useNamespace, useRights, useSession } from "../api/session.ts";
import { staleness, useWatch } from "../api/watch.ts";
import { Empty, Failure, Title } from "../components/basics.tsx";
import { Icon, type IconName } from "../components/Icon.tsx";
import { closeDialog } from "../components/overlays.tsx";
import { visible } from "../model/format.ts";
import { isClusterScoped, kindAt, KINDS } from "../model/kinds.ts";
import { ApplyPage } from "../pages/ApplyPage.tsx";
import { CustomPage } from "../pages/CustomPage.tsx";
import { HistoryPage } from "../pages/history/HistoryPage.tsx";
import { RecordPage } from "../pages/history/RecordPage.tsx";
import { NodeImages } from "../pages/images/NodeImages.tsx";
import { ListPage } from "../pages/lists/ListPage.tsx";
import { LISTS } from "../pages/lists/lists.tsx";
import { TenantNamespace } from "../pages/namespace/Namespace.tsx";
import { ObjectPage } from "../pages/object/ObjectPage.tsx";
import { Overview } from "../pages/overview/Overview.tsx";
import { RunPage } from "../pages/RunPage.tsx";
import { TokensPage, useTokenPermissions } from "../pages/tokens/TokensPage.tsx";
import { link, usePath } from "../router.ts";
import { useSignal } from "../signal.ts";
import { isDark, toggleTheme } from "../theme.ts";
import { logOut } from "./Login.tsx";

function Page({ path: [first, ...rest] }: { path: string[] }) {
  const [error] = useErrorBoundary() as [unknown, unknown];
  const can = useRights("");
  if (error) return <Failure problem={{ ...problemOf(error), hint: "The console cannot show this page." }} />;
  if (!first) return <Overview />;
  if (first === "run") return <RunPage />;
  if (first === "apply") return <ApplyPage />;
  if (first === "custom") return <CustomPage path={rest} />;
  if (first === "history")
    return rest[0] && rest[1] ? <RecordPage namespace={rest[0]} name={rest[1]} /> : <HistoryPage />;
  if (first === "tokens") return <TokensPage />;
  if (first === "namespaces" && !can?.("list", "namespaces")) return <TenantNamespace name={rest[0]} />;
  const list = LISTS.find((entry) => entry.path === first);
  const kind = kindAt(first);
  if (list && rest.length === 0) {
    return (
      <>
        <ListPage list={list} />
        {first === "images" && <NodeImages />}
      </>
    );
  }
  const [namespace = "", name, tab = ""] = isClusterScoped(kind) ? ["", ...rest] : rest;
  if (kind && name) return <ObjectPage {...{ kind, namespace, name, tab }} />;
  return (
    <>
      <Title>Page not found</Title>
      <Empty>
        <a href={link([])}>Go to the overview</a>
      </Empty>
    </>
  );
}

export function Shell() {
  const path = usePath();
  const main = useRef<HTMLElement>(null);
  // The tab is excluded, so that switching tabs keeps the page and the focus.
  const page = path.slice(0, isClusterScoped(kindAt(path[0] ?? "")) ? 2 : 3).join("/");
  const shown = useRef(page);
  useLayoutEffect(() => {
    if (shown.current === page) return;
    shown.current = page;
    closeDialog();
    main.current?.focus();
    main.current?.scrollTo(0, 0);
  }, [page]);
  const stale = useSignal(staleness);
  return (
    <div class="shell">
      <button class="skip" onClick={() => main.current?.focus()}>
        Skip to content
      </button>
      <Navigation first={path[0] ?? ""} />
      <header class="topbar">
        <NamespaceFilter />
        <span class={stale ? "status bad" : "status ok"}>{stale ? "Reconnecting" : "Live"}</span>
        <CreateButtons />
      </header>
      <div class="banner" role="status">
        {stale && (
          <p>
            <b>The data on this page may be out of date.</b> {visible(stale)}
          </p>
        )}
      </div>
      <main ref={main} tabIndex={-1}>
        <Page key={page} path={path} />
      </main>
    </div>
  );
}

function Navigation({ first }: { first: string }) {
  const { user, local, version } = useSession();
  const inNamespace = useRights(useNamespace()[0]);
  const inCluster = useRights("");
  const kind = first ? kindAt(first) : undefined;
  const section = kind ? KINDS[kind].list : first;
  const entry = (path: string, icon: IconName, title: string) => (
    <a key={path} href={link(path ? [path] : [])} aria-current={path === section ? "page" : undefined}>
      <Icon name={icon} />
      {title}
    </a>
  );
  const hasTokens = useTokenPermissions().hasAny;
  // Every user has a page for their own namespace.
  const lists = LISTS.filter(
    ({ path, kinds }) =>
      path === "namespaces" ||
      kinds.some((listed) =>
        (listed === "Node" ? inCluster : (inNamespace ?? inCluster))?.("list", KINDS[listed].resource),
      ),
  );
  return (
    <aside class="sidebar" aria-label="Console">
      <a class="brand" href={link([])} title={`Version ${version}`}>
        <img src="/ui/icon.svg" alt="" width={26} height={26} />
        Boss
      </a>
      <nav aria-label="Main">
        {entry("", "overview", "Overview")}
        {lists.map(({ path, title }) => entry(path, path, title))}
        {lists.some(({ path }) => path === "sandboxes") && entry("history", "history", "History")}
        {hasTokens && entry("tokens", "tokens", "Tokens")}
        {entry("custom", "custom", "Custom resources")}
      </nav>
      <div class="account">
        <span title={user?.username}>{visible(user?.username ?? "")}</span>
        <button
          class="plain"
          aria-label="Dark theme"
          title="Dark theme"
          aria-pressed={useSignal(isDark)}
          onClick={toggleTheme}
        >
          <Icon name="theme" />
        </button>
        {!local && (
          <button class="plain" aria-label="Log out" title="Log out" onClick={() => void logOut()}>
            <Icon name="logout" />
          </button>
        )}
      </div>
    </aside>
  );
}

function NamespaceFilter() {
  const [namespace, choose] = useNamespace();
  const can = useRights("");
  const mayList = can?.("list", "namespaces");
  const names = useWatch(mayList ? ["Namespace"] : []).items.map((item) => item.name);
  const onChange = (event: { currentTarget: { value: string } }) => choose(event.currentTarget.value.trim());
  return (
    <label class="namespace">
      <span>Namespace</span>
      {mayList ? (
        <select value={namespace} onChange={onChange}>
          {can?.("list", "pods") && <option value="">All namespaces</option>}
          {[...new Set([...names, namespace])]
            .filter(Boolean)
            .sort()
            .map((name) => (
              <option key={name} value={name}>
                {name}
              </option>
            ))}
        </select>
      ) : (
        <input key={namespace} defaultValue={namespace} onChange={onChange} spellcheck={false} />
      )}
    </label>
  );
}

function CreateButtons() {
  const fallback = useSession().namespace || "default";
  const can = useRights(useNamespace()[0] || fallback);
  const resources = Object.values(KINDS).map((kind) => kind.resource);
  return (
    <div class="buttons">
      {resources.some((resource) => can?.("patch", resource)) && (
        <a class="button" href={link(["apply"])}>
          <span>
            Apply<span class="wide"> manifest</span>
          </span>
        </a>
      )}
      {can?.("create", "pods") && (
        <a class="button primary" href={link(["run"])}>
          <Icon name="plus" />
          <span>
            Run<span class="wide"> sandbox</span>
          </span>
        </a>
      )}
    </div>
  );
}
