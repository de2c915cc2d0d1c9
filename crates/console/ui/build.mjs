// Bundles the console into the five files that the binary embeds.
import { copyFile, mkdir, readFile, writeFile } from "node:fs/promises";
import { dirname, join, resolve } from "node:path";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";

if (process.argv.length !== 3) {
  process.stderr.write("usage: node build.mjs OUTDIR\n");
  process.exit(2);
}
const root = dirname(fileURLToPath(import.meta.url));
const outdir = resolve(process.argv[2]);

await mkdir(outdir, { recursive: true });
const { metafile } = await build({
  absWorkingDir: root,
  entryPoints: [
    { in: "src/main.tsx", out: "app" },
    { in: "src/styles/index.css", out: "app" },
  ],
  outdir,
  bundle: true,
  minify: true,
  format: "esm",
  target: "es2022",
  metafile: true,
  logLevel: "warning",
  // uPlot passes this to Intl on load, which throws for a tag such as "en-US@posix".
  define: { "navigator.language": '"en-US"' },
});
for (const name of ["index.html", "icon.svg"]) {
  await copyFile(join(root, "src", name), join(outdir, name));
}

const bundled = Object.keys(metafile.inputs).flatMap((path) => /^.*node_modules\/(?:@[^/]+\/)?[^/]+/.exec(path) ?? []);
const notices = [];
for (const library of new Set(bundled.sort())) {
  const { name, version } = JSON.parse(await readFile(resolve(root, library, "package.json"), "utf8"));
  notices.push(`${name} ${version}\n\n${await readFile(resolve(root, library, "LICENSE"), "utf8")}`);
}
await writeFile(join(outdir, "licenses.txt"), notices.join("\n\n"));
