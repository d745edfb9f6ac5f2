/** A link's connection timeline, with a row per node and part, and its recent errors with advice. */
import type { Link, LinkEvent } from "../../api/types";
import { t, word } from "../../i18n";
import { lanes, lastErrors, windowOf, type Lane } from "../../model/timeline";
import { linkReason, linkWord, reasonTone, type Answered } from "../../model/status";
import { showDuration } from "../../model/units";
import { Card, ReasonNotice, When } from "../../ui/blocks";

const ERRORS_MAX = 5;
/** Width of the timeline in SVG units. `LEAST` is the minimum width of a span, which keeps short ones visible. */
const WIDTH = 1000;
const LEAST = 3;

export function Course({ events, silent }: { events: readonly LinkEvent[]; silent: Answered | undefined }) {
  const now = Date.now();
  const all = lanes(events, now);
  const { from, to } = windowOf(all, now);
  if (all.length === 0) return null;
  return (
    <Card title={t("course.title")} note={silent ? t("partial.nodes", silent) : t("course.note")}>
      <div class="course">
        {all.map((lane) => (
          <LaneRow key={`${lane.part} ${lane.node}`} lane={lane} from={from} to={to} />
        ))}
        <div class="course-axis soft">
          <span />
          <span>
            <When at={new Date(from).toISOString()} />
          </span>
          <span>{t("course.now")}</span>
          <span />
        </div>
      </div>
    </Card>
  );
}

function LaneRow({ lane, from, to }: { lane: Lane; from: number; to: number }) {
  const name = `${word("part", lane.part)} · ${lane.node}`;
  const last = lane.spans.at(-1);
  const said = t("course.reconnects", { count: lane.reconnects });
  const x = (at: number) => ((at - from) / (to - from)) * WIDTH;
  return (
    <div class="course-row">
      <span class="cut" title={name}>
        {name}
      </span>
      <svg viewBox={`0 0 ${WIDTH} 10`} preserveAspectRatio="none" role="img" aria-label={`${name}: ${word("state", last?.state ?? "")}, ${said}`}>
        {lane.spans.map((span) => (
          <rect key={span.from} class={`span ${span.tone}`} x={x(span.from)} y="0" height="10" width={Math.max(x(span.to) - x(span.from), LEAST)}>
            <title>{`${word("state", span.state)} · ${showDuration(span.to - span.from)}`}</title>
          </rect>
        ))}
      </svg>
      <span class={`end ${lane.reconnects > 0 ? "" : "soft"}`}>{said}</span>
    </div>
  );
}

/** The link's recent errors. Those that are no longer current are collapsed. */
export function LastErrors({ events, link, local }: { events: readonly LinkEvent[]; link: Link; local: string }) {
  const current = new Set([linkReason(link)?.code, ...(link.warnings ?? []).map((warning) => warning.code)]);
  const errors = lastErrors(events, ERRORS_MAX);
  if (errors.length === 0) return null;
  return (
    <Card title={t("errors.title")}>
      {errors.map(({ reason, at, count, nodes }) => {
        const lasts = current.has(reason.code);
        return (
          <details class="past" key={reason.code} open={lasts}>
            <summary>
              {t(lasts ? "errors.current" : linkWord(link) === "running" ? "errors.solved" : "errors.earlier")} · <code>{reason.code}</code> · <When at={at} /> · {t("errors.count", { count })}
            </summary>
            <ReasonNotice reason={reason} tone={lasts ? reasonTone(reason.code) : "off"} link={link} local={local} who={nodes.join(", ")} />
          </details>
        );
      })}
    </Card>
  );
}
