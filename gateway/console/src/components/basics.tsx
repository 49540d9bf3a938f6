// Small pieces that many pages use.

import type { ComponentChildren } from "preact";
import { useEffect, useId } from "preact/hooks";
import type { Problem } from "../api/http.ts";
import { duration, visible } from "../model/format.ts";
import type { Health } from "../model/health.ts";
import { pageOf, type Reference } from "../model/kinds.ts";
import { Signal, useSignal } from "../signal.ts";
import { Icon } from "./Icon.tsx";

interface Parent {
  children?: ComponentChildren;
}

export function Status({ tone, label }: Health) {
  if (!label) return null;
  return <span class={`status ${tone}`}>{label}</span>;
}

/** Counts seconds while the page is visible. */
export const tick = new Signal(0);
setInterval(() => document.hidden || tick.value++, 1000);

/** The time since or until `at`, in Unix seconds. */
export function Age({ at, suffix = "" }: { at: number; suffix?: string }) {
  useSignal(tick);
  if (!at) return null;
  // A file can have any modification time; toISOString would throw for one out of range.
  const date = new Date(at * 1000);
  return (
    <time dateTime={date.toJSON()} title={date.toString()}>
      {duration(Math.abs(Date.now() / 1000 - at)) + suffix}
    </time>
  );
}

export function ObjectLink({ to, children = to.name }: Parent & { to: Reference }) {
  const href = pageOf(to);
  return href ? <a href={href}>{children}</a> : <>{children}</>;
}

export function Failure({ problem }: { problem?: Problem }) {
  if (!problem) return null;
  return (
    <div class="notice bad" role="alert">
      <Icon name="alert" />
      <div>
        <p>{visible(problem.message)}</p>
        {problem.hint && <p class="muted">{visible(problem.hint)}</p>}
      </div>
    </div>
  );
}

export function Empty({ children }: Parent) {
  return <div class="empty">{children}</div>;
}

export const Loading = () => <div class="empty loading">Loading…</div>;

export function Card({ title, aside, children }: Parent & { title: string; aside?: ComponentChildren }) {
  const id = useId();
  return (
    <section class="card" aria-labelledby={id}>
      <header>
        <h2 id={id}>{title}</h2>
        {aside}
      </header>
      {children}
    </section>
  );
}

/** The page's heading, which is also the title of its tab. */
export function Title({ children }: { children: string }) {
  useEffect(() => void (document.title = `${children} · Boss`), [children]);
  return <h1>{children}</h1>;
}

export type FactList = Record<string, ComponentChildren>;

/** Leaves out the facts that have no value. */
export function Facts({ facts }: { facts: FactList }) {
  const known = Object.entries(facts).filter(([, value]) => value || value === 0);
  return (
    <dl class="facts">
      {known.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{typeof value === "string" ? visible(value) : value}</dd>
        </div>
      ))}
    </dl>
  );
}

export function Tags({ values }: { values: string[] }) {
  return (
    <span class="tags">
      {values.map((value) => (
        <span key={value}>{visible(value)}</span>
      ))}
    </span>
  );
}

/** A bar with its value as text. `isLoad` marks a nearly full bar as a problem. */
export function Meter({ share, text, isLoad }: { share: number; text: string; isLoad?: boolean }) {
  return (
    <span class={isLoad && share > 0.9 ? "meter high" : "meter"}>
      <span class="track">
        <span style={{ width: `${Math.min(share || 0, 1) * 100}%` }} />
      </span>
      {text}
    </span>
  );
}

export function Field({ label, hint, children }: Parent & { label: string; hint?: string }) {
  return (
    <div class="field">
      <label>
        <span>{label}</span>
        {children}
      </label>
      {hint && <small>{hint}</small>}
    </div>
  );
}

export function Check({ checked, onChange, children }: Parent & { checked: boolean; onChange: (on: boolean) => void }) {
  return (
    <label class="check">
      <input type="checkbox" checked={checked} onChange={(event) => onChange(event.currentTarget.checked)} />
      {children}
    </label>
  );
}

/** The key `/` focuses it. */
export function Search({ label, value, onInput }: { label: string; value: string; onInput: (text: string) => void }) {
  return (
    <span class="search">
      <Icon name="search" />
      <input
        type="search"
        aria-label={label}
        aria-keyshortcuts="/"
        placeholder={label}
        value={value}
        onInput={(event) => onInput(event.currentTarget.value)}
      />
    </span>
  );
}

/** Text that may be long; the keyboard can scroll it. */
export function Code({ label, children }: Parent & { label: string }) {
  return (
    <pre class="code" tabIndex={0} role="group" aria-label={label}>
      {children}
    </pre>
  );
}
