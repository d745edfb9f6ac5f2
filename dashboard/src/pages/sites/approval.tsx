/** What a site's operator agrees to: the contents of a token, and a hub's edit beyond the ceiling. */
import { useEffect, useState } from "preact/hooks";
import { sites, type Inspected } from "../../api/sites";
import type { SiteFilters } from "../../api/types";
import { t } from "../../i18n";
import { attempt } from "../../ui/attempt";
import { Facts, Notice } from "../../ui/blocks";
import { Button } from "../../ui/controls";
import { confirm } from "../../ui/dialog";

const TYPING_PAUSE_MS = 200;

const listed = (filters: string[]) => filters.join(" ") || "–";

/** What a pasted token grants. Nothing for a damaged one, because accepting it says what is wrong. */
export function TokenFacts({ token }: { token: string }) {
  const [read, setRead] = useState<Inspected & { token: string }>();
  useEffect(() => {
    if (!token.includes("spanmq-link-")) return undefined;
    const stop = new AbortController();
    const inspect = async () => setRead({ ...(await sites.inspect(token, { signal: stop.signal })), token });
    const timer = setTimeout(() => void inspect().catch(() => undefined), TYPING_PAUSE_MS);
    return () => {
      clearTimeout(timer);
      stop.abort();
    };
  }, [token]);
  if (read?.token !== token) return null;
  const { hub, server, tls, from_site, to_site, ceiling, allow_trace } = read;
  const ceilings = ceiling ? ([[t("ceiling.sends"), listed(ceiling.from_site)], [t("ceiling.receives"), listed(ceiling.to_site)]] as const) : [];
  return (
    <div class="wide token-facts" role="status">
      <Facts
        items={[
          [t("accept.issuer"), `${hub} (${server.replaceAll(",", ", ")})`],
          [t("sites.trust"), tls ? "TLS" : t("choice.trust.plaintext")],
          [t("accept.sends"), listed(from_site)],
          [t("accept.receives"), listed(to_site)],
          ...ceilings,
          [t("form.allow_trace"), t(`yes.${allow_trace}`)],
        ]}
      />
      {ceiling ? <p class="hint">{t("ceiling.text")}</p> : null}
    </div>
  );
}

/** A notice for each direction that awaits approval. It approves the filters that it has shown, and no later ones. */
export function PendingEdit({ name, asked, onChanged }: { name: string; asked: SiteFilters; onChanged: () => void }) {
  const notice = (direction: keyof SiteFilters) => {
    const filters = asked[direction];
    const text = t(direction === "from_site" ? "approve.send" : "approve.receive", { filters: filters.join(" ") });
    const approve = async () => {
      if (!(await confirm(t("approve"), `${text} ${t("approve.text")}`, t("approve")))) return;
      await attempt(() => sites.approve(name, { [direction]: filters }), t("approve.done"));
      onChanged();
    };
    return filters.length === 0 ? null : (
      <Notice key={direction} tone="warn">
        <div class="with-action">
          <p>{text}</p>
          <Button small writes onClick={() => void approve()}>
            {t("approve")}
          </Button>
        </div>
      </Notice>
    );
  };
  return <>{(["from_site", "to_site"] as const).map(notice)}</>;
}
