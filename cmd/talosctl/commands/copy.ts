import { createTarDecoder } from "modern-tar";
import { dirname, join, normalize, relative, sep } from "node:path";
import { exactly } from "$lib/cli/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { writeAll } from "../files.ts";
import type { Client } from "../client/client.ts";
import { NodesError } from "../client/errors.ts";
import { command, type Session } from "../session.ts";
import { nodePaths } from "./_completion.ts";

export const copyCommand = command({
  description: `Download a file or directory from a node

The files are extracted into the directory <local-path>, which is created if needed. Existing files
are never overwritten. The copies belong to you, and other users get no more access than they had
on the node.

To keep the original owners and permissions, pass - as <local-path>. This writes a .tar.gz archive
to stdout.

Examples:
  talosctl copy /var/log logs
  talosctl copy /var/log - > logs.tar.gz`,
  args: exactly("<src-path> -|<local-path>"),
  async run(_flags, session: Session, [source = "", local = ""]) {
    const client = await session.oneNodeClient("copy");
    if (local === "-") {
      for await (const bytes of archiveOf(client, source)) session.out.write(bytes);
      return;
    }
    const found = await statIfPresent(local);
    if (found && !found.isDirectory) throw new Error(`Cannot copy to "${local}": not a directory`);
    await Deno.mkdir(local, { recursive: true });
    await extractTarGz(local, archiveOf(client, source));
  },
  async complete(session, args) {
    return args.length > 0 ? [] : await nodePaths(session, { directories: false });
  },
});

/**
 * Yields the archive of a path.
 *
 * @throws {NodesError} if the node fails, as the archive is then incomplete
 */
async function* archiveOf(client: Client, path: string): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  const stream = client.stream(MachineService.method.copy, { rootPath: path });
  for await (const { message } of stream) yield new Uint8Array(message.bytes);
  if (client.failures.length > 0) throw new NodesError(client.failures);
}

/**
 * Extracts a tar.gz stream into `root`: directories, regular files and symbolic links, without
 * owners. The user can read and write all of them. Others get no more access than on the node,
 * since a file may be a private key.
 *
 * @throws {Error} if an entry is outside of `root`
 */
export async function extractTarGz(
  root: string,
  chunks: AsyncIterable<Uint8Array<ArrayBuffer>>,
): Promise<void> {
  const real = await Deno.realPath(root);
  const entries = ReadableStream.from(chunks)
    .pipeThrough(new DecompressionStream("gzip"))
    .pipeThrough(createTarDecoder());
  for await (const { header, body } of entries) {
    const path = insidePath(real, header.name);
    switch (header.type) {
      case "directory":
        await makeDirectory(real, path, 0o700 | (header.mode ?? 0) & 0o077);
        await body.cancel();
        break;
      case "file": {
        await makeDirectory(real, dirname(path));
        const mode = 0o600 | (header.mode ?? 0) & 0o066;
        using file = await Deno.open(path, { write: true, createNew: true, mode })
          .catch((error) => refuseExisting(path, error));
        for await (const chunk of body) await writeAll(file, chunk);
        break;
      }
      case "symlink":
        await makeDirectory(real, dirname(path));
        await Deno.symlink(header.linkname ?? "", path)
          .catch((error) => refuseExisting(path, error));
        await body.cancel();
        break;
      default:
        // Skip other entries, such as devices.
        await body.cancel();
    }
  }
}

/** @throws {unknown} the error, which names the remedy if the file already exists */
function refuseExisting(path: string, error: unknown): never {
  if (!(error instanceof Deno.errors.AlreadyExists)) throw error;
  const message = `Cannot extract "${path}": it already exists; use an empty directory`;
  throw new Error(message, { cause: error });
}

/** Returns the path of an entry below `root`. @throws {Error} if it is outside */
export function insidePath(root: string, name: string): string {
  const path = normalize(join(root, name));
  if (path === root || path.startsWith(join(root, sep))) return path;
  throw new Error(`Cannot extract "${name}": it is outside the target directory`);
}

/**
 * Creates a directory and its parents below `root`. Never follows a symbolic link, since the
 * archive may contain one that leads out of `root`.
 */
async function makeDirectory(root: string, path: string, mode = 0o700): Promise<void> {
  let directory = root;
  for (const name of relative(root, path).split(sep)) {
    directory = join(directory, name);
    const found = await Deno.lstat(directory).catch((error) => {
      if (!(error instanceof Deno.errors.NotFound)) throw error;
    });
    if (!found) await Deno.mkdir(directory, { mode });
    else if (!found.isDirectory) {
      throw new Error(`Cannot extract "${path}": "${directory}" is not a directory`);
    }
  }
}
