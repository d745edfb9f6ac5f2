// Checks the time to first paint. A one-word page in the same browser is the baseline, because the machine may be slow
// or busy.
import assert from "node:assert/strict";

const SOON_MS = 300;
const TIMES_ONE_WORD = 4;
const TRIES = 3;

/** Milliseconds from the end of the HTML response to the first contentful paint. */
const firstPaint = async (page) => {
  const drawn = await page.waitForFunction(() => performance.getEntriesByName("first-contentful-paint")[0]?.startTime);
  const answered = await page.evaluate(() => performance.getEntriesByType("navigation")[0].responseEnd);
  return (await drawn.jsonValue()) - answered;
};

/** Opens the baseline page, which loads a script and the dashboard's style sheet and shows one word. */
async function openOneWord(context, base) {
  const page = await context.newPage();
  const answers = {
    "/one-word.html": ["text/html", '<!doctype html><link rel="stylesheet" href="/assets/style.css"><p></p><script type="module" src="/one-word.js"></script>'],
    "/one-word.js": ["text/javascript", 'document.querySelector("p").textContent = "Hello"'],
  };
  for (const [path, [contentType, body]] of Object.entries(answers)) {
    await page.route(`**${path}`, (route) => route.fulfill({ contentType, body }));
  }
  await page.goto(`${base}/one-word.html`);
  return page;
}

export async function checkFirstPaint(page, base) {
  const oneWord = await openOneWord(page.context(), base);
  const [paints, words] = [[], []];
  const soon = () => {
    const best = Math.min(...paints);
    return best < SOON_MS || best < TIMES_ONE_WORD * Math.min(...words);
  };
  while (paints.length < TRIES && !soon()) {
    await page.reload();
    await page.locator(".frame h1").waitFor();
    paints.push(await firstPaint(page));
    await oneWord.reload();
    words.push(await firstPaint(oneWord));
  }
  await oneWord.close();
  const format = (all) => all.map((ms) => ms.toFixed(0)).join(", ");
  const seen = `first paint ${format(paints)} ms after the response; one-word baseline ${format(words)} ms`;
  console.log(`  ${seen}`);
  assert.ok(soon(), `${seen}: neither within ${SOON_MS} ms nor within ${TIMES_ONE_WORD} times the baseline`);
}
