/** Tests changes of VLANs on a machine, because the kernel of a container may have none. */
import assert from "node:assert/strict";
import { bootTest } from "../support/boot_test_case.ts";
import { BOOTED } from "../support/disk_node.ts";
import { BOOT_MS, startNode } from "../support/node.ts";
import { Talosctl } from "../support/talosctl.ts";

bootTest("a machine undoes the move to a wrong VLAN, and keeps a further VLAN", async () => {
  await using node = await startNode({});
  await node.ready();
  await node.vm.until(BOOTED, BOOT_MS);
  await using user = await Talosctl.administrator(node);
  const setEth0 = (settings: object) => {
    const value = [{ interface: "eth0", ...settings }];
    const patch = [{ op: "add", path: "/machine/network/interfaces", value }];
    return user.run(["patch", "machineconfig", "-p", JSON.stringify(patch)]);
  };
  const routes = [{ network: "0.0.0.0/0", gateway: "10.0.2.2" }];
  const wrong = await setEth0({
    dhcp: false,
    vlans: [{ vlanId: 100, cidr: "10.0.2.15/24", routes }],
  });
  assert.match(wrong.stderr, /the change was rolled back: no default gateway responds/);
  const valid = await setEth0({ dhcp: true, vlans: [{ vlanId: 100, cidr: "10.0.100.15/24" }] });
  assert.equal(valid.code, 0, valid.stderr);
  assert.match(await user.print(["get", "addresses"]), /eth0\.100\/10\.0\.100\.15\/24/);
}, { size: "long" });
