/** What a search means, and how a name gets into the URL of a request. */

/** The IP address in a text, which may have a port as the list shows it. Undefined while it is incomplete. */
export function addressIn(text: string): string | undefined {
  const address = /^\[(.+)\](?::\d+)?$/.exec(text)?.[1] ?? text.replace(/^([\d.]+\.\d+):\d+$/, "$1");
  // The URL parser completes `10.1` to an address, so an IPv4 address must come back unchanged.
  const valid = address.includes(":") ? /^[\da-f:.]+$/i.test(address) && URL.canParse(`http://[${address}]`) : /^[\d.]+$/.test(address) && URL.parse(`http://${address}`)?.host === address;
  return valid ? address : undefined;
}

/** Whether some topic matches both filters. */
export function overlap(a: string, b: string): boolean {
  if (/^(\$.*\n[+#]|[+#].*\n\$)/.test(`${a}\n${b}`)) return false;
  const [left, right] = [a.split("/"), b.split("/")];
  for (let level = 0; ; level += 1) {
    const [one, other] = [left[level], right[level]];
    if (one === "#" || other === "#") return true;
    if (one === undefined || other === undefined) return one === other;
    if (one !== other && one !== "+" && other !== "+") return false;
  }
}

/**
 * Takes a name out of a percent-encoded path if it would not arrive: browsers resolve `.` and `..`, and proxies decode
 * `%2F`. The server puts the query parameter `path_name` back in place of the `-` (decision 99).
 */
export function withoutFragileName(path: string): { path: string; name?: string } {
  const segments = path.split("/");
  const fragile = segments.find((segment) => /^\.\.?$|%2F/.test(segment));
  if (fragile === undefined) return { path };
  return { path: segments.map((segment) => (segment === fragile ? "-" : segment)).join("/"), name: decodeURIComponent(fragile) };
}
