import assert from "node:assert/strict";
import { readdir, readlink } from "node:fs/promises";
import type { HandlerContext } from "@connectrpc/connect";
import { eventually } from "$lib/clock/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { readLogFile } from "../containers/inventory.ts";
import { diskUserRoutes } from "./disk_users.ts";
import type { Handler } from "./handlers.ts";

const CONTEXT = { signal: new AbortController().signal } as HandlerContext;

/** Returns handlers whose logs follow the file at `path`. */
function handlersOf(path: string, released: AbortSignal): Record<string, Handler> {
  let handlers = {};
  const routes = diskUserRoutes((router) =>
    router.service(MachineService, {
      async *logs(_, { signal }) {
        for await (const bytes of readLogFile(path, { lines: -1, follow: true }, signal)) {
          yield { bytes };
        }
      },
      serviceRestart: () => ({ messages: [] }),
    }), released);
  routes({ service: (_, wrapped) => void (handlers = wrapped) });
  return handlers;
}

async function isOpen(path: string): Promise<boolean> {
  const descriptors = await readdir("/proc/self/fd");
  const targets = descriptors.map((fd) => readlink(`/proc/self/fd/${fd}`).catch(() => ""));
  return (await Promise.all(targets)).includes(path);
}

for (const client of ["is waiting for more", "has stopped reading"]) {
  Deno.test(`diskUserRoutes() closes a followed log whose client ${client}`, async () => {
    await using directory = await tempDir();
    const path = `${directory.path}/0.log`;
    await Deno.writeTextFile(path, "line\n");
    const released = new AbortController();
    const { logs } = handlersOf(path, released.signal);
    const stream = logs!({ namespace: "k8s.io" }, CONTEXT) as AsyncGenerator<unknown>;
    await stream.next();
    assert.ok(await isOpen(path));
    const fails = () => assert.rejects(stream.next(), /unmounting its disks/);
    const waiting = client === "is waiting for more" ? fails() : undefined;
    released.abort();
    await eventually(async () => assert.ok(!await isOpen(path)));
    await (waiting ?? fails());
  });
}

Deno.test("diskUserRoutes() refuses to restart a service once the disks are released", () => {
  const released = new AbortController();
  const { serviceRestart } = handlersOf("", released.signal);
  serviceRestart!({ id: "etcd" }, CONTEXT);
  released.abort();
  assert.throws(() => serviceRestart!({ id: "etcd" }, CONTEXT), /unmounting its disks/);
});
