import { flag, UsageError } from "$lib/cli/mod.ts";
import {
  type FileInfo,
  ListRequest_Type as Type,
  MachineService,
} from "$proto/machine/machine_pb.ts";
import type { Answer } from "../client/client.ts";
import { humanBytes, humanTime } from "../output/format.ts";
import { type Session, tableCommand } from "../session.ts";
import { nodePaths } from "./_completion.ts";

export const listCommand = tableCommand({
  args: { usage: "[path]", min: 0, max: 1 },
  flags: {
    long: flag.boolean("also show permissions, size and modification time", { short: "l" }),
    recurse: flag.boolean("include the contents of subdirectories", { short: "r" }),
    humanize: flag.boolean("with --long, show readable sizes and relative times", { short: "H" }),
    depth: flag.int("number of directory levels to list", { short: "d" }),
    type: flag.list(
      "only list these types: f (file), d (directory), l or L (symbolic link)",
      { short: "t" },
    ),
  },
  async run({ long, recurse, humanize, depth, type }, session: Session, [root = "/"]) {
    const types = type.map(fileType);
    const client = await session.client();
    const files: Answer<FileInfo>[] = [];
    const request = { root, recurse: recurse || depth > 1, recursionDepth: depth, types };
    for await (const answer of client.stream(MachineService.method.list, request)) {
      const { node, message } = answer;
      if (message.error === "") files.push(answer);
      else {
        const reason = `error reading file ${message.name}: ${message.error}`;
        client.failures.push({ node, reason });
      }
    }
    if (long) {
      return session.out.table([LONG_HEADER, ...longRows(files, { humanize, now: Date.now() })]);
    }
    if (session.out.encode || files.some(({ named }) => named)) {
      const rows = files.map(({ node, message }) => [node, message.relativeName]);
      return session.out.table([["NODE", "NAME"], ...rows]);
    }
    for (const { message } of files) session.out.line(message.relativeName);
  },
  async complete(session, args) {
    return args.length > 0 ? [] : await nodePaths(session, { directories: true });
  },
});

/** Parses a letter of `--type`. @throws {UsageError} */
function fileType(letter: string): Type {
  switch (letter) {
    case "f":
      return Type.REGULAR;
    case "d":
      return Type.DIRECTORY;
    case "l":
    case "L":
      return Type.SYMLINK;
    default:
      throw new UsageError(`unknown file type "${letter}": use f, d, l or L`);
  }
}

const LONG_HEADER = ["NODE", "MODE", "SIZE(B)", "LASTMOD", "NAME"];

function longRows(
  files: readonly Answer<FileInfo>[],
  { humanize, now }: { readonly humanize: boolean; readonly now: number },
): string[][] {
  return files.map(({ node, message: file }) => [
    node,
    fileModeText(file.mode),
    humanize ? humanBytes(file.size) : String(file.size),
    humanize ? humanTime(Number(file.modified) * 1_000, now) : modified(file.modified, now),
    file.link === "" ? file.relativeName : `${file.relativeName} -> ${file.link}`,
  ]);
}

const SIX_MONTHS_MS = 180 * 24 * 3_600_000;
const MONTHS = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

/** Formats a modification time like `ls`: with the year if it is older than six months. */
export function modified(seconds: bigint, now: number): string {
  const at = new Date(Number(seconds) * 1_000);
  const two = (value: number): string => String(value).padStart(2, "0");
  const day = `${MONTHS[at.getMonth()]} ${String(at.getDate()).padStart(2, " ")}`;
  const minutes = `${two(at.getHours())}:${two(at.getMinutes())}`;
  return now - at.getTime() < SIX_MONTHS_MS
    ? `${day} ${minutes}:${two(at.getSeconds())}`
    : `${day} ${at.getFullYear()} ${minutes}`;
}

/** Letters for the bits of Go's os.FileMode, from bit 31 down. */
const KINDS = "dalTLDpSugct?";
const PERMISSIONS = "rwxrwxrwx";

/** Formats a mode of Go's os.FileMode as Go does: `drwxr-xr-x`, `Lrwxrwxrwx`. */
export function fileModeText(mode: number): string {
  const kinds = [...KINDS].filter((_, index) => ((mode >>> (31 - index)) & 1) === 1).join("");
  const permissions = [...PERMISSIONS]
    .map((letter, index) => ((mode >>> (8 - index)) & 1) === 1 ? letter : "-");
  return (kinds === "" ? "-" : kinds) + permissions.join("");
}
