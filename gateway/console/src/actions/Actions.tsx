// An object's actions as buttons on its page, and as a menu in lists.

import { loadRights, useRights } from "../api/session.ts";
import type { Item } from "../api/watch.ts";
import { Icon } from "../components/Icon.tsx";
import { closeDialog, Modal, showDialog } from "../components/overlays.tsx";
import { pageOf, titleOf } from "../model/kinds.ts";
import { actionsOf } from "./catalog.tsx";

export function ActionButtons({ item, before }: { item: Item; before?: () => void }) {
  const can = useRights(item.namespace);
  return (can ? actionsOf(item, can) : []).map(({ label, run }) => (
    <button
      key={label}
      class={label === "Delete" ? "destructive" : undefined}
      onClick={() => {
        before?.();
        run();
      }}
    >
      {label}
    </button>
  ));
}

function Menu({ item, anchor }: { item: Item; anchor: DOMRect }) {
  const can = useRights(item.namespace);
  const tab = (title: string) => (
    <a href={pageOf(item, title.toLowerCase())} onClick={closeDialog}>
      {title}
    </a>
  );
  return (
    <Modal label={`Actions for ${titleOf(item)}`} anchor={anchor}>
      <div>
        {item.kind === "Pod" && can?.("get", "pods/log", item.name) && tab("Logs")}
        {item.kind === "Pod" && can?.("create", "pods/exec", item.name) && tab("Terminal")}
        {tab("Manifest")}
        <ActionButtons item={item} before={closeDialog} />
      </div>
    </Modal>
  );
}

export function ActionMenu({ item }: { item: Item }) {
  const open = (anchor: DOMRect) => {
    // Load the permissions first, so that the menu does not grow under the pointer.
    const show = () => showDialog(<Menu item={item} anchor={anchor} />);
    loadRights(item.namespace).then(show, show);
  };
  return (
    <button
      class="plain"
      aria-label={`Actions for ${titleOf(item)}`}
      aria-haspopup="dialog"
      onClick={(event) => open(event.currentTarget.getBoundingClientRect())}
    >
      <Icon name="more" />
    </button>
  );
}
