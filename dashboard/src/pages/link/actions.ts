/** Actions on a link, with their confirmations and toasts (U-2). Used by the list and the detail page. */
import { takeDoubt } from "../../api/client";
import { api } from "../../api/endpoints";
import type { Link } from "../../api/types";
import { t } from "../../i18n";
import { isDoubtful } from "../../model/doubt";
import { withEnable } from "../../model/link-form";
import { attempt } from "../../ui/attempt";
import { confirm } from "../../ui/dialog";

/** Enables or disables a link. Only disabling asks for confirmation. */
export async function switchLink(link: Link, on: boolean): Promise<boolean> {
  if (!on && !(await confirm(t("disable.title"), t("disable.text", { name: link.name }), t("disable")))) return false;
  // The list may be several seconds old, so read the link again before writing it back.
  return attempt(async () => {
    const now = await api.link(link.name);
    await api.updateLink(link.name, withEnable(now, on), now.revision);
  }, t(on ? "toast.enabled" : "toast.disabled"));
}

export async function removeLink(link: Link): Promise<boolean> {
  const { name } = link;
  // A link whose metrics cannot be read can still be deleted.
  const { signal } = new AbortController();
  const counting = api.linkMetrics(name, { signal }).then((report) => report.metrics.buffer?.messages ?? 0, () => undefined);
  const [count, { revision }] = await Promise.all([counting, api.link(name).catch(() => link)]);
  const isPartial = count === undefined || isDoubtful(takeDoubt(signal));
  const text = `${t("delete.text", { name })} ${t("delete.backlog", { count: isPartial ? t("count.least", { count: count ?? 0 }) : count })}`;
  if (!(await confirm(t("delete.title"), text, t("delete"), true))) return false;
  return attempt(() => api.deleteLink(name, revision), t("toast.deleted"));
}

/** Adds an inbound rule to the link's latest stored settings. */
export function bindLink(name: string, field: string, value: string): Promise<boolean> {
  return attempt(async () => {
    const now = await api.link(name);
    await api.updateLink(name, { ...withEnable(now, now.enable), inbound: { ...now.inbound, [field]: value } }, now.revision);
  }, t("toast.updated"));
}

export function pauseLink(name: string, paused: boolean): Promise<boolean> {
  return attempt(() => api.pauseLink(name, paused), t(paused ? "toast.paused" : "toast.resumed"));
}

export async function resetStatistics(name: string): Promise<boolean> {
  if (!(await confirm(t("reset.title"), t("reset.text", { name }), t("reset")))) return false;
  return attempt(() => api.resetLinkMetrics(name), t("toast.reset"));
}
