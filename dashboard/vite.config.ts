import { defineConfig, type Plugin, runnerImport } from "vite";

type Texts = Record<string, string>;

/** Ships the keys of the translations once: the Chinese texts become a list in the order of the English ones. */
const sharedKeys: Plugin = {
  name: "shared-keys",
  apply: "build",
  async load(id: string): Promise<string | null> {
    if (!id.endsWith("/src/i18n/zh.ts")) return null;
    const { en } = (await runnerImport<{ en: Texts }>("./src/i18n/en.ts")).module;
    const { zh } = (await runnerImport<{ zh: Texts }>(id)).module;
    return `import { en } from "./en";
      const texts = ${JSON.stringify(Object.keys(en).map((key) => zh[key]))};
      export const zh = Object.fromEntries(Object.keys(en).map((key, index) => [key, texts[index]]));`;
  },
};

// File names are fixed, because the built files are committed and compared in CI, and because a page loaded from one
// node must keep working when a load balancer fetches its assets from another. The server revalidates by ETag, so names
// need no hash. Asset URLs are relative, because a proxy may serve the UI under a path prefix.
export default defineConfig({
  base: "./",
  plugins: [sharedKeys],
  build: {
    target: "es2022",
    outDir: "dist",
    emptyOutDir: true,
    assetsInlineLimit: 0,
    modulePreload: { polyfill: false },
    cssCodeSplit: false,
    rolldownOptions: {
      output: {
        entryFileNames: "assets/app.js",
        chunkFileNames: "assets/[name].js",
        assetFileNames: "assets/[name][extname]",
      },
    },
  },
  server: {
    port: 5173,
    proxy: { "/api": { target: process.env["SPANMQ_API"] ?? "http://127.0.0.1:18083" } },
  },
});
