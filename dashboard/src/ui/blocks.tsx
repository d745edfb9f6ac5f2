/** Building blocks of pages: headers, cards, notices and lists of facts. */
import { useId } from "preact/hooks";
import { online, Refusal, Unreachable } from "../api/client";
import { t } from "../i18n";
import { describe } from "../i18n/reasons";
import type { Link, Reason } from "../api/types";
import { isDoubtful, type Doubt } from "../model/doubt";
import type { Answered, Tone } from "../model/status";
import { Button, CopyButton } from "./controls";
import { Icon, type Children } from "./icons";
import { sayError } from "./say";

export function PageHead(props: { title: string; lead?: string; back?: { href: string; text: string }; children?: Children }) {
  return (
    <header class="page-head">
      <div>
        {props.back ? (
          <a class="back" href={props.back.href}>
            <Icon name="back" size={14} /> {props.back.text}
          </a>
        ) : null}
        <h1 tabIndex={-1} title={props.title}>
          {props.title}
        </h1>
        {props.lead ? <p class="lead">{props.lead}</p> : null}
      </div>
      {props.children ? <div class="page-actions">{props.children}</div> : null}
    </header>
  );
}

export function Card(props: { title?: string; actions?: Children; children: Children; class?: string; note?: string }) {
  const id = useId();
  return (
    <section class={`card ${props.class ?? ""}`} aria-labelledby={props.title ? id : undefined}>
      {props.title ? (
        <header class="card-head">
          <h2 id={id}>{props.title}</h2>
          {props.note ? <span class="note">{props.note}</span> : null}
          {props.actions ? <div class="card-actions">{props.actions}</div> : null}
        </header>
      ) : null}
      {props.children}
    </section>
  );
}

/** Card props that show "N of M nodes responded" beside the title if the data is incomplete. */
export function noteOf(partial: Answered | undefined): { note?: string } {
  return partial ? { note: t("partial.nodes", partial) } : {};
}

/** Says that there is nothing, unless there is a `doubt` about the answer that was empty. */
export function Empty({ title, doubt, children }: { title: string; doubt?: Doubt | undefined; children?: Children }) {
  const isUnknown = doubt && (isDoubtful(doubt) || !online.value);
  return (
    <div class="empty">
      <p class="empty-title">{isUnknown ? t("doubt.none") : title}</p>
      {children}
    </div>
  );
}

/** The notice for a failed request. Data that was loaded earlier stays on the page. */
export function Failure({ error, retry }: { error: unknown; retry?: () => void }) {
  if (error === undefined || error === null) return null;
  // The offline banner already reports that the server is unreachable.
  if (error instanceof Unreachable && !error.slow && !online.value) return null;
  const missing = error instanceof Refusal && error.status === 404;
  return (
    <div class={`notice ${missing ? "warn" : "bad"}`} role="alert">
      <Icon name="warn" />
      <div class="notice-text">{sayError(error)}</div>
      {retry ? (
        <Button small onClick={retry}>
          {t("retry")}
        </Button>
      ) : null}
    </div>
  );
}

export function Notice({ tone, children }: { tone: Tone; children: Children }) {
  return (
    <div class={`notice ${tone}`}>
      <Icon name={tone === "good" || tone === "busy" || tone === "off" ? "info" : "warn"} />
      <div class="notice-text">{children}</div>
    </div>
  );
}

/** A notice with a reason, its advice, and any JSON to paste into a link's settings. */
export function ReasonNotice(props: { reason: Reason; tone: Tone; link?: Link; local?: string; who?: Children }) {
  const translated = describe(props.reason, props.link, props.local);
  return (
    <Notice tone={props.tone}>
      <p class="reason">
        {props.who ? <strong>{props.who}: </strong> : null}
        {translated.sentence} <code class="reason-code">{props.reason.code}</code>
      </p>
      {translated.advice ? <p class="advice">{translated.advice}</p> : null}
      {translated.paste ? (
        <div class="paste">
          <pre>{translated.paste}</pre>
          <CopyButton text={translated.paste} />
        </div>
      ) : null}
    </Notice>
  );
}

export function Facts({ items }: { items: readonly (readonly [string, Children])[] }) {
  return (
    <dl class="facts">
      {items.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

export function When({ at }: { at: string | undefined }) {
  if (!at) return <>–</>;
  const date = new Date(at);
  if (Number.isNaN(date.getTime())) return <>{at}</>;
  const two = (value: number) => String(value).padStart(2, "0");
  const day = `${date.getFullYear()}-${two(date.getMonth() + 1)}-${two(date.getDate())}`;
  const time = `${two(date.getHours())}:${two(date.getMinutes())}:${two(date.getSeconds())}`;
  return (
    <time dateTime={at} title={at}>
      {day} {time}
    </time>
  );
}

/** User-supplied text truncated to one line, with the full text in a tooltip. */
export function Cut({ text, href, mono }: { text: string | null | undefined; href?: string; mono?: boolean }) {
  const props = { class: mono ? "mono cut" : "cut", title: text ?? "", children: text || "–" };
  return href ? <a href={href} {...props} /> : <span {...props} />;
}

export function MissingNodes({ nodes = [] }: { nodes: readonly string[] | undefined }) {
  return nodes.length === 0 ? null : <Notice tone="warn">{t("partial.missing", { nodes: nodes.join(", ") })}</Notice>;
}
