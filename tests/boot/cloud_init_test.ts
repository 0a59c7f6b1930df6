/** Checks the simulated clouds of the other tests: cloud-init must read from them what we read. */
// @size long
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { fileURLToPath } from "node:url";
import { gzipSync } from "node:zlib";
import { lacksPath, lacksProgram } from "$ffi/testing.ts";
import { findCloud } from "$lib/platform/mod.ts";
import { MACHINE, offerIo, OFFERS } from "$lib/platform/testing.ts";
import { run } from "../../mkimage/tools.ts";
import { declareTest } from "../support/boot_test_case.ts";
import { CloudNetwork } from "../support/cloud_network.ts";
import { cloudInit } from "../support/cloud_tools.ts";

const SCRIPT = fileURLToPath(new URL("../support/cloud_init_client.py", import.meta.url));
const CONFIG = "version: v1alpha1\n";
const unless = lacksPath("/dev/net/tun") ?? lacksProgram("ip", "nft", "python3") ??
  (Deno.uid() === 0 ? undefined : "needs root");

for (
  const variant of ["azure", "digital-ocean", "gcp", "hcloud", "nocloud", "openstack", "vmware/cd"]
) {
  declareTest(
    `cloud-init reads the same name, addresses and user data from ${variant}`,
    async () => {
      const env = { PYTHONPATH: await cloudInit() };
      const offer = OFFERS[variant]!(gzipSync(CONFIG));
      const cloud = findCloud(variant.replace(/\/.*/, ""))!;
      const posted: string[] = [];
      const { network } = await cloud.facts(offerIo(offer));
      await cloud.reportReady?.(offerIo(offer, posted));
      const files = Object.entries({ ...offer.volume?.files, ...offer.cd })
        .map(([name, content = ""]) => [name, Buffer.from(content).toString("base64")]);
      const input = JSON.stringify({ mac: MACHINE.mac, files: Object.fromEntries(files), posted });

      await using simulated = await CloudNetwork.enter();
      simulated.serve(offer);
      assert.deepEqual(JSON.parse(await run("python3", [SCRIPT, cloud.name, input], { env })), {
        hostname: network.hostname,
        addresses: (network.interfaces ?? []).flatMap(({ addresses = [] }) => addresses)
          .filter((address) => !address.startsWith("169.254.")),
        userData: CONFIG,
      });
    },
    { unless, size: "long" },
  );
}
