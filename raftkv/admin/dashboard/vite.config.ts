// Builds the pages into ../bundle, which is committed and part of the wheel. The names are
// fixed, because the servers know them; browsers ask each time whether they changed.
//
// page.js and page.css are the page of every node, and work.js and work.css its views that send
// commands, loaded after the others. `raftkv lab --web` serves lab.html, whose lab.js takes
// everything else from page.js; no node serves these.
import { defineConfig } from "vitest/config";

export default defineConfig({
  base: "/page/",
  build: {
    outDir: "../bundle",
    emptyOutDir: true,
    target: "es2022",
    modulePreload: false,
    assetsInlineLimit: 0,
    rolldownOptions: {
      input: { index: "index.html", lab: "lab.html" },
      output: {
        entryFileNames: "[name].js",
        // Modules outside these two folders go into the shared chunk.
        codeSplitting: {
          groups: [{ name: "page", test: (id) => !/\/src\/(lab|work)\/|\.html/.test(id) }],
        },
        comments: false,
        chunkFileNames: "[name].js",
        assetFileNames: ({ names }) => (names[0] === "main.css" ? "page.css" : "[name][extname]"),
      },
    },
  },
  test: { include: ["src/**/*.test.ts"], environment: "node" },
});
