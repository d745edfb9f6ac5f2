// Sets up a TLS link in the form, as an operator would. The connection test names each problem, and the matching field
// fixes it.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";

/** The host name in the server's certificate. It does not resolve in DNS. */
const NAME = "west.example";

const opensslIn = (folder) => (...args) => execFileSync("openssl", args, { cwd: folder, stdio: ["ignore", "ignore", "pipe"] });

/** Issues the certificate `name` from its request, or renews it. */
export function sign(folder, name, days) {
  opensslIn(folder)("x509", "-req", "-in", `${name}.csr`, "-CA", "ca.pem", "-CAkey", "ca.key", "-CAcreateserial", "-days", String(days), "-extfile", `${name}.ext`, "-out", `${name}.pem`);
}

/** Creates a CA in `folder`, and certificates for a server, a client and the OpenID provider. The server's expires soon. */
export function certificates(folder) {
  const openssl = opensslIn(folder);
  const key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"];
  openssl("req", "-x509", ...key, "-keyout", "ca.key", "-out", "ca.pem", "-days", "365", "-subj", "/CN=e2e authority");
  for (const [name, usage, names = `DNS:${NAME}`] of [["server", "serverAuth"], ["client", "clientAuth"], ["provider", "serverAuth", "IP:127.0.0.1"]]) {
    writeFileSync(join(folder, `${name}.ext`), `subjectAltName=${names}\nextendedKeyUsage=${usage}\n`);
    openssl("req", ...key, "-keyout", `${name}.key`, "-out", `${name}.csr`, "-subj", `/CN=${name}`);
    sign(folder, name, name === "server" ? 21 : 365);
  }
}

/** The configuration of a TLS listener that requires client certificates. */
export const listener = (folder) =>
  `listeners.ssl.e2e { bind = "127.0.0.1:0", ssl_options { cacertfile = "${folder}/ca.pem", certfile = "${folder}/server.pem", keyfile = "${folder}/server.key", verify = verify_peer, fail_if_no_peer_cert = true } }`;

export async function linkOverTls(page, base, { link, address, folder }) {
  const field = (name) => page.locator(`[data-field="${name}"]`);
  const file = (name) => readFileSync(join(folder, name), "utf8");
  const tested = async (reason) => {
    const answer = page.waitForResponse((response) => response.url().endsWith("/cluster/links/test"));
    await page.getByRole("button", { name: "Test", exact: true }).click();
    assert.equal((await (await answer).json()).reason, reason);
    await page.locator(reason ? ".verdict.bad" : ".verdict.good").waitFor();
    if (reason) await page.locator(".reason-code", { hasText: reason }).waitFor();
  };
  await page.goto(`${base}/cluster-linking/${encodeURIComponent(link)}?tab=settings`);
  await field("server").fill(address);
  await page.getByRole("switch", { name: "Enable TLS" }).click();
  await tested("tls_untrusted");
  await page.locator('.field:has([data-field="ssl.cacertfile"]) input[type=file]').setInputFiles(join(folder, "ca.pem"));
  await tested("tls_name_mismatch");
  await field("ssl.server_name_indication").fill(NAME);
  await tested("tls_client_certificate");
  await field("ssl.certfile").fill(file("client.pem"));
  await field("ssl.keyfile").fill(file("client.key"));
  await tested();
  await page.locator(".stages li.done", { hasText: "TLS handshake" }).waitFor();
  await page.getByRole("button", { name: "Update", exact: true }).click();
  await page.locator(".toast", { hasText: "Updated Successfully" }).waitFor();
  await page.locator(".page-actions .tag", { hasText: "Running" }).waitFor();
  await page.reload();
  await field("ssl.keyfile").waitFor();
  if (/PRIVATE KEY/.test(await field("ssl.keyfile").inputValue())) throw new Error("the key is shown again");
}
