/** Groups alarms by cause, so that one cause is one row however many nodes and links it affects. */
import type { Alarm } from "../api/types";

export interface Cause {
  /** Names of the affected links. */
  links: string[];
  /** The group's earliest alarm, with its end time extended to that of the last one. */
  alarm: Alarm;
  nodes: string[];
}

const linkOf = (alarm: Alarm) => /^cluster_link(?:_replication|_backlog|_volume|_rejected|_approval|_region|_logins_stale)?:(.+)$/.exec(alarm.name)?.[1];
const startOf = (alarm: Alarm) => alarm.activate_at ?? "";

/** The key to group by. For link alarms it omits the detail in parentheses, such as a host or an error number. */
const keyOf = (alarm: Alarm) => (linkOf(alarm) ? (alarm.message ?? "").replace(/\. \(.*$/s, ".") : `${alarm.name}\n${alarm.message ?? ""}`);

/** Groups alarms by cause, newest first. A cause that ended and then recurred yields two rows. */
export function causes(alarms: readonly Alarm[]): Cause[] {
  const all: Cause[] = [];
  const latest = new Map<string, Cause>();
  for (const alarm of [...alarms].sort((a, b) => startOf(a).localeCompare(startOf(b)))) {
    let cause = latest.get(keyOf(alarm));
    if (!cause || Date.parse(cause.alarm.deactivate_at ?? "") < Date.parse(startOf(alarm))) {
      cause = { links: [], alarm, nodes: [] };
      latest.set(keyOf(alarm), cause);
      all.unshift(cause);
    }
    const { deactivate_at = "" } = alarm;
    const duration = Date.parse(deactivate_at) - Date.parse(startOf(cause.alarm));
    if (duration > (cause.alarm.duration ?? 0)) cause.alarm = { ...cause.alarm, deactivate_at, duration };
    const link = linkOf(alarm);
    if (link && !cause.links.includes(link)) cause.links.push(link);
    if (alarm.node && !cause.nodes.includes(alarm.node)) cause.nodes = [...cause.nodes, alarm.node].sort();
  }
  return all;
}
