/** A link's recent state changes, newest first. */
import { useState } from "preact/hooks";
import type { LinkEvent } from "../../api/types";
import { t, word } from "../../i18n";
import { describe } from "../../i18n/reasons";
import { toneOf, type Answered } from "../../model/status";
import { errorOf } from "../../model/timeline";
import { cluster } from "../../state/cluster";
import type { Polled } from "../../state/poll";
import { Card, Empty, Failure, noteOf, When } from "../../ui/blocks";
import { Button } from "../../ui/controls";

const FIRST = 6;

export function Events({ polled, silent }: { polled: Polled<LinkEvent[]>; silent: Answered | undefined }) {
  const [all, setAll] = useState(false);
  // The server sends the oldest first. Reversing, unlike sorting, also orders events with equal timestamps.
  const events = [...(polled.value ?? [])].reverse();
  const many = (cluster.value?.nodes.length ?? 1) > 1;
  const shown = all ? events : events.slice(0, FIRST);
  return (
    <Card title={t("events.title")} {...noteOf(silent)}>
      <Failure error={polled.error} retry={polled.refresh} />
      {polled.value && events.length === 0 ? <Empty title={t("events.none")} doubt={polled.doubt} /> : null}
      <ol class="events">
        {shown.map((event, index) => {
          const reason = errorOf(event);
          return (
            <li key={`${event.at}${event.who}${index}`} class={toneOf(event.state)}>
              <p>
                <strong>{word("state", event.state)}</strong> <span class="soft">{where(event, many)}</span>
              </p>
              {reason ? <p>{describe(reason).sentence}</p> : null}
              <p class="soft">
                <When at={event.at} />
              </p>
            </li>
          );
        })}
      </ol>
      {events.length > FIRST ? (
        <Button small onClick={() => setAll(!all)}>
          {all ? t("events.fewer") : t("events.all", { count: events.length })}
        </Button>
      ) : null}
    </Card>
  );
}

/** Describes an event's source. `who` is the node name for a replication actor, or the number of a pool connection. */
function where(event: LinkEvent, many: boolean): string {
  const who = event.who === event.node ? "" : /^\d+$/.test(event.who) ? t("events.connection", { number: event.who }) : event.who;
  return [word("part", event.part), who, many || who === "" ? (event.node ?? "") : ""].filter(Boolean).join(" · ");
}
