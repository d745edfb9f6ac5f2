// Checks the labels and their order required by U-1…U-6, on the running page in both languages.
import assert from "node:assert/strict";
import { logIn, openPage } from "./browser.mjs";

const TEXTS = {
  en: {
    menu: ["Management", "Cluster Linking"],
    create: "Create",
    invite: "Invite a cluster",
    accept: "Accept invitation",
    kind: "Link Type",
    list: ["Cluster Name", "Server", "Topics", "Status", "Routes", "Enable", "Actions"],
    row: ["Settings", "Delete"],
    disable: "Are you sure you want to disable?",
    remove: "Confirm Delete?",
    form: ["Cluster Name*", "Server*", "Client ID Prefix", "Username", "Password"],
    topics: "Topics",
    repeated: "Repeated topics",
    required: "Server is required.",
    tls: "Enable TLS",
    verify: "TLS Verify",
    files: ["SNI", "TLS Cert", "TLS Key", "CA Cert"],
    advanced: "Advanced Settings",
    settings: ["Connection Pool Size", "Retry Interval", "Max Inflight", "Start Timeout", "Request TTL", "Health Check Interval", "Max Buffer Queue Size", "Dispatch Strategy"],
    tabs: ["Overview", "Charts", "Busiest Topics", "Buffer", "Routes", "Events", "Settings"],
    statistics: ["Statistics", "Refresh", "Reset statistics"],
    ring: ["Success", "Processing", "Sent Inflight", "Queuing", "Failed", "Dropped"],
    rates: ["Rate Indicators", "message(s)/sec", "Rate", "Rate in Last 5 Min", "Maximum Rate", "Others", "Routes", "Retried"],
    nodes: ["Name", "Routes", "Matched", "Success", "Failed", "Dropped", "Retried", "Rate"],
    nodeStatus: "Node Status",
    test: "Test Connection",
  },
  zh: {
    menu: ["管理", "集群连接"],
    create: "创建",
    invite: "邀请集群",
    accept: "接受邀请",
    kind: "连接类型",
    list: ["集群名称", "服务器地址", "主题", "状态", "路由", "是否启用", "操作"],
    row: ["设置", "删除"],
    disable: "是否确认停用？",
    remove: "确认删除？",
    form: ["集群名称*", "服务器地址*", "客户端 ID 前缀", "用户名", "密码"],
    topics: "主题",
    repeated: "重复的主题",
    required: "请输入服务器地址",
    tls: "启用 TLS",
    verify: "验证服务器证书",
    files: ["SNI", "TLS 证书", "TLS 密钥", "CA 证书"],
    advanced: "高级设置",
    settings: ["连接池大小", "重试间隔", "最大飞行消息数", "启动超时时间", "请求超期", "健康检查间隔", "缓存队列最大长度", "派发策略"],
    tabs: ["概览", "图表", "主题排行", "缓冲区", "路由", "事件", "设置"],
    statistics: ["统计指标", "刷新", "重置统计数据"],
    ring: ["成功", "处理中", "已发送未确认", "已缓存", "失败", "已丢弃"],
    rates: ["速度指标", "条/秒", "当前速率", "最近 5 分钟速率", "最大速率", "其他", "路由", "重试"],
    nodes: ["名称", "路由", "命中", "成功", "失败", "已丢弃", "重试", "速率"],
    nodeStatus: "节点状态",
    test: "测试连接",
  },
};

/** Asserts that `found` contains all texts of `wanted` in this order, possibly with others in between. */
function inOrder(found, wanted, what) {
  let from = 0;
  for (const text of wanted) {
    const at = found.findIndex((one, index) => index >= from && one.includes(text));
    assert.ok(at >= 0, `${what}: ${JSON.stringify(text)} is not after ${JSON.stringify(wanted[wanted.indexOf(text) - 1])} in ${JSON.stringify(found)}`);
    from = at + 1;
  }
}

export async function checkLabels(browser, base, { user, password, link }) {
  for (const [lang, texts] of Object.entries(TEXTS)) {
    const page = await openPage(browser, base, { lang });
    const all = (selector) => page.locator(selector).evaluateAll((found) => found.map((one) => one.textContent.replace(/\s+/g, " ").trim()));
    const button = (name) => page.getByRole("button", { name, exact: true });
    await logIn(page, base, user, password, "/cluster-linking");

    await page.locator(".vrow").first().waitFor();
    inOrder(await all("#menu h2, #menu a"), texts.menu, "U-1 menu");
    assert.deepEqual(await all(".page-actions button"), [texts.invite, texts.accept, texts.create], "U-2 create");
    assert.deepEqual(await all(".vhead [role=columnheader]"), texts.list, "U-2 columns");
    assert.deepEqual(await all(".vrow .c-actions button"), texts.row, "U-2 actions");
    for (const [open, title] of [[page.getByRole("switch").first(), texts.disable], [page.locator(".vrow .c-actions button").last(), texts.remove]]) {
      await open.click();
      await page.locator("dialog[open]", { hasText: title }).waitFor();
      await page.keyboard.press("Escape");
      await page.locator("dialog[open]").waitFor({ state: "detached" });
    }

    await button(texts.create).click();
    await page.waitForURL("**/cluster-linking/create");
    assert.deepEqual((await all(".fields .field > label")).slice(0, 6), [texts.kind, ...texts.form], "U-3 fields");
    inOrder(await all(".fields label, .fields legend"), [texts.form[4], texts.topics], "U-3 topics");
    assert.equal(await page.locator(".topic-row").count(), 0, "U-3 the list of topics starts empty");
    const add = page.locator(".topics > button");
    for (const row of [0, 1]) {
      await add.click();
      await page.locator(`[data-field="topics.${row}"]`).fill("a/#");
    }
    await page.getByRole("switch", { name: texts.tls }).click();
    await page.getByRole("switch", { name: texts.verify, checked: true }).waitFor();
    inOrder(await all(".fields .field > label"), [...texts.form, ...texts.files], "U-3 TLS");
    await button(texts.advanced).click();
    inOrder(await all("#advanced .field > label"), texts.settings, "U-4");
    await page.keyboard.press("Tab");
    await page.locator(".form-end button[type=submit]").click();
    await page.locator(".complaint", { hasText: texts.required }).waitFor();
    await page.locator(".complaint", { hasText: texts.repeated }).waitFor();
    inOrder(await all(".card h2"), [texts.test], "U-3 test");
    await page.goto(`${base}/cluster-linking/${encodeURIComponent(link)}`);
    await page.locator(".stats").waitFor();
    assert.deepEqual(await all(".tabs a"), texts.tabs, "U-6 tabs");
    const card = page.locator(".card", { has: page.locator(".stats") });
    inOrder([await card.locator("h2").textContent(), ...(await card.locator("button").allTextContents())], texts.statistics, "U-6 statistics");
    assert.deepEqual(await all(".ring-lines dt"), texts.ring, "U-6 ring");
    inOrder(await all(".stats-rate h3, .stats-rate .soft, .stats-rate dt, .stats-other h3, .stats-other dt"), texts.rates, "U-6 rates");
    inOrder(await all(".table thead th"), texts.nodes, "U-6 nodes");
    inOrder(await all(".card h2"), [texts.nodeStatus], "U-6 cards");
    await page.context().close();
  }
}
