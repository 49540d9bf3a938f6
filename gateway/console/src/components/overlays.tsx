// Dialogs and toasts. The browser's <dialog> traps the focus, and restores it.

import type { ComponentChildren, VNode } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { problemOf } from "../api/http.ts";
import { useTask } from "../api/load.ts";
import { visible } from "../model/format.ts";
import { Signal, useSignal } from "../signal.ts";
import { Failure } from "./basics.tsx";
import { Icon } from "./Icon.tsx";

const TOAST_MS = 5000;

interface Toast {
  id: number;
  text: string;
  isError: boolean;
}

const dialog = new Signal<VNode | undefined>(undefined);
const toasts = new Signal<Toast[]>([]);
let lastToast = 0;

export const showDialog = (content: VNode) => void (dialog.value = content);
export const closeDialog = () => void (dialog.value = undefined);

const dismiss = (id: number) => (toasts.value = toasts.value.filter((entry) => entry.id !== id));

/** An error stays until it is dismissed. */
export function toast(text: string, isError = false): void {
  const id = ++lastToast;
  toasts.value = [...toasts.value.slice(-3), { id, text, isError }];
  if (!isError) setTimeout(() => dismiss(id), TOAST_MS);
}

export function toastFailure(action: string, error: unknown): void {
  const { message, hint } = problemOf(error);
  toast([`${action}: ${message}`, hint].filter(Boolean).join("\n"), true);
}

/** Copies text to the clipboard. `subject` names it in the toast. */
export function copy(text: string, subject: string): void {
  navigator.clipboard.writeText(text).then(
    () => toast(`Copied ${subject}`),
    (error) => toastFailure("Cannot copy", error),
  );
}

export function Overlays() {
  return (
    <>
      {useSignal(dialog)}
      <div class="toasts" role="status">
        {useSignal(toasts).map(({ id, text, isError }) => (
          <div key={id} class={isError ? "notice bad" : "notice ok"}>
            <Icon name={isError ? "alert" : "check"} />
            <p>{visible(text)}</p>
            <button class="plain" aria-label="Dismiss" onClick={() => dismiss(id)}>
              <Icon name="close" />
            </button>
          </div>
        ))}
      </div>
    </>
  );
}

interface ModalProps {
  label: string;
  /** Shows the dialog as a menu beside this rectangle. */
  anchor?: DOMRect;
  children: ComponentChildren;
}

export function Modal({ label, anchor, children }: ModalProps) {
  const element = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const opened = element.current;
    opened?.showModal();
    return () => opened?.close();
  }, []);
  const style = anchor && {
    right: `${innerWidth - anchor.right}px`,
    ...(anchor.top < innerHeight / 2 ? { top: `${anchor.bottom}px` } : { bottom: `${innerHeight - anchor.top}px` }),
  };
  return (
    <dialog
      ref={element}
      class={anchor && "menu"}
      style={style}
      aria-label={label}
      onCancel={closeDialog}
      onClick={(event) => anchor && event.target === element.current && closeDialog()}
    >
      {children}
    </dialog>
  );
}

interface FormProps {
  title: string;
  /** The label of the button. */
  verb: string;
  isDestructive?: boolean;
  isDisabled?: boolean;
  /** Returns the text of the toast. The dialog stays open if it throws. */
  onSubmit: (fields: FormData) => Promise<string>;
  children?: ComponentChildren;
}

export function FormDialog({ title, verb, isDestructive, isDisabled, onSubmit, children }: FormProps) {
  const task = useTask();
  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    const current = dialog.value;
    const fields = new FormData(event.currentTarget as HTMLFormElement);
    task.run(async () => {
      try {
        toast(await onSubmit(fields));
        if (dialog.value === current) closeDialog();
      } catch (error) {
        if (dialog.value === current) throw error;
        toastFailure(`${verb} failed`, error);
      }
    });
  };
  return (
    <Modal label={title}>
      <form onSubmit={submit}>
        <h2>{title}</h2>
        {children}
        <Failure problem={task.error} />
        <footer>
          <button type="button" onClick={closeDialog}>
            {task.isBusy ? "Close" : "Cancel"}
          </button>
          <button class={isDestructive ? "danger" : "primary"} disabled={isDisabled} aria-busy={task.isBusy}>
            {verb}
          </button>
        </footer>
      </form>
    </Modal>
  );
}

export function fieldText(fields: FormData, name: string): string {
  const value = fields.get(name);
  return typeof value === "string" ? value.trim() : "";
}
