import type { BuiltComponent } from "./components/build.ts";
import type { PartSize } from "./image.ts";
import type { BuiltImage } from "./oci/build.ts";

/** Returns a function that prints a progress line with the seconds since the start. */
export function progress(): (line: string) => void {
  const start = performance.now();
  return (line) => {
    const seconds = ((performance.now() - start) / 1000).toFixed(1).padStart(6);
    Deno.stderr.writeSync(new TextEncoder().encode(`${seconds} s  ${line}\n`));
  };
}

export function print(text: string): void {
  Deno.stdout.writeSync(new TextEncoder().encode(text + "\n"));
}

export function sizeTable(parts: readonly PartSize[]): string {
  return columns([
    ["PART", "SIZE", "COMPRESSED"],
    ...parts.map((
      { name, contentBytes, sizeBytes },
    ) => [name, sizeText(contentBytes), sizeText(sizeBytes)]),
  ]);
}

export function componentTable(components: readonly BuiltComponent[]): string {
  const rows = components.flatMap(({ version, programs }) =>
    programs.map(({ name, sizeBytes }) => [name, version, sizeText(sizeBytes)])
  );
  return columns([["PROGRAM", "VERSION", "SIZE"], ...rows]);
}

export function imageTable(images: readonly BuiltImage[]): string {
  const rows = images.map(({ name, sizeBytes, manifest }) => [
    ...[name, sizeText(sizeBytes), manifest.digest.slice(0, 19)],
  ]);
  return columns([["IMAGE", "SIZE", "DIGEST"], ...rows]);
}

/** Formats rows as a table. The first column is left-aligned, the others are right-aligned. */
function columns(rows: readonly (readonly string[])[]): string {
  const widths = (rows[0] ?? []).map((_, at) => Math.max(...rows.map((row) => row[at]!.length)));
  const cell = (text: string, at: number) =>
    at === 0 ? text.padEnd(widths[at]!) : text.padStart(widths[at]!);
  return rows.map((row) => row.map(cell).join("   ")).join("\n");
}

/** Formats a size, such as `41.7 MB` or `38 kB`. */
export function sizeText(bytes: number): string {
  return bytes < 1e6 ? `${Math.ceil(bytes / 1e3)} kB` : `${(bytes / 1e6).toFixed(1)} MB`;
}
