import assert from "node:assert/strict";
import { readdir } from "node:fs/promises";
import { create } from "@bufbuild/protobuf";
import { tempDir } from "$lib/files/mod.ts";
import { ListPodSandboxResponseSchema } from "$proto/runtime/runtime_pb.ts";
import { leakedAddresses } from "./pod_addresses.ts";
import { searchAt } from "./testing.ts";

Deno.test("leakedAddresses() releases only what containerd has not known for five minutes", async () => {
  await using work = await tempDir();
  const reserve = (name: string, sandbox: string) =>
    Deno.writeTextFile(`${work.path}/${name}`, `${sandbox}\r\neth0`);
  const node = { answers: true, isOwnNetwork: true };
  const find = leakedAddresses({
    directory: work.path,
    cri: {
      async listPodSandbox() {
        if (!node.answers) throw new Error("no answer");
        return create(ListPodSandboxResponseSchema, { items: [{ id: "running" }] });
      },
    },
    isOwnNetwork: async () => node.isOwnNetwork,
  });
  await reserve("10.244.0.2", "running");
  for (const name of ["10.244.0.3", "10.244.0.4", "lock"]) await reserve(name, "gone");
  assert.deepEqual(await find(searchAt(0)), []);
  node.answers = false;
  await assert.rejects(find(searchAt(100_000)));
  node.answers = true;
  assert.deepEqual(await find(searchAt(300_000)), []);
  await reserve("10.244.0.4", "starting");
  node.isOwnNetwork = false;
  assert.deepEqual(await find(searchAt(600_000)), []);
  node.isOwnNetwork = true;
  const search = searchAt(600_000);
  const [damage] = await find(search);
  await damage?.repair(search.signal);
  assert.deepEqual((await readdir(work.path)).sort(), ["10.244.0.2", "10.244.0.4", "lock"]);
});
