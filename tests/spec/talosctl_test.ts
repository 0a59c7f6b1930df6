/**
 * Compares the output of talosctl with golden files, with and without a fake server that uses gRPC
 * over mutual TLS like apid. `UPDATE_GOLDEN=1` writes the current output to the files. Review the
 * changes before you commit them.
 *
 * @module
 */
import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { join } from "node:path";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import {
  responsesPerNode,
  TestNode,
  testPki,
  testTalosconfig,
} from "../../cmd/talosctl/testing/cluster.ts";
import { testRoutes } from "../../cmd/talosctl/testing/machine.ts";
import { assertGolden, fits, readGolden, writeGolden } from "./golden.ts";
import { Home } from "./spec.ts";

const HERE = import.meta.dirname ?? ".";

for (const name of ["node", "kubernetes", "offline", "usage"]) {
  const file = join(HERE, `${name}.golden`);
  Deno.test(`talosctl prints the output in ${name}.golden`, async (test) => {
    const pki = await testPki();
    await using node = await TestNode.start(pki, (router) => {
      testRoutes(router);
      router.service(InspectService, {
        // Only `health` asks for probes. A restore must end even if the node lacks this method.
        problems({ probes }, { requestHeader }) {
          if (!probes) throw new ConnectError("unknown method Problems", Code.Unimplemented);
          return { messages: responsesPerNode(requestHeader, {}) };
        },
      });
    });
    await using home = await Home.make();
    const talosconfig = testTalosconfig(pki, { endpoints: [node.endpoint] });
    await Deno.writeTextFile(home.at("cluster"), talosconfig);
    const port = node.endpoint.slice(node.endpoint.indexOf(":") + 1);
    const online = name === "node" || name === "kubernetes";
    const env: Record<string, string> = online ? { TALOSCONFIG: home.at("cluster") } : {};
    const printed: string[] = [];
    for (const golden of readGolden(await Deno.readTextFile(file))) {
      const args = golden.args.map((arg) => arg.replace("PORT", port));
      const run = await home.run(args, env);
      const plain = (text: string): string =>
        text.replaceAll(home.path, "HOME").replaceAll(port, "PORT");
      const shown = { ...run, stdout: plain(run.stdout), stderr: plain(run.stderr) };
      if (Deno.env.has("UPDATE_GOLDEN")) {
        // Keep the wildcards if the output still matches.
        printed.push(writeGolden(golden.args, fits(shown, golden) ? golden : shown));
        continue;
      }
      printed.push(golden.args.join(" "));
      await test.step(golden.args.join(" "), () => assertGolden(shown, golden));
    }
    if (Deno.env.has("UPDATE_GOLDEN")) await Deno.writeTextFile(file, printed.join("\n"));
    assert.ok(printed.length > 0);
  });
}
