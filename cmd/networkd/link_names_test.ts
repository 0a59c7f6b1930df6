import assert from "node:assert/strict";
import { lacksProgram, rootTest } from "$ffi/testing.ts";
import { Cable, NODE_MAC, until } from "./testing/namespaces.ts";
import { describe } from "./kernel.ts";
import { linkNamesRecord, renames } from "./link_names.ts";
import { nic, someSettings } from "./testing.ts";

/**
 * Boots a machine with each list of cards, which are letters in the order of their drivers. Returns
 * the cards of the last boot in the order of their names.
 */
function afterBoots(named: readonly string[], ...boots: string[]): string {
  const network = { interfaces: named.map((name) => ({ interface: name })) };
  let previousLinkNames = "";
  let order = "";
  for (const cards of boots) {
    const settings = someSettings({ network, previousLinkNames });
    let links = [...cards].map((card, at) =>
      nic(at + 2, `eth${at}`, { mac: `02:00:00:00:00:0${card}` })
    );
    for (const change of renames(settings, links)) {
      assert.ok(change.type === "link");
      const { index, name } = change.link;
      assert.ok(links.every((link) => link.name !== name));
      links = links.map((link) => link.index === index && name ? { ...link, name } : link);
    }
    assert.deepEqual(renames(settings, links), []);
    previousLinkNames = linkNamesRecord(settings, links);
    order = links.map(({ name, mac }) => `${name.slice(3)}${mac.at(-1)}`).toSorted().join(" ");
  }
  return order;
}

for (
  const [when, named, boots, expected] of [
    ["a card is added in front", ["eth0"], ["a", "ba", "ba"], "0a 1b"],
    ["an unused card is removed", ["eth1"], ["ab", "b"], "1b"],
    ["the only card is replaced", ["eth0"], ["a", "b"], "0b"],
    ["a card is replaced by one with a later driver", ["eth0"], ["ab", "bc", "bc"], "0c 1b"],
    ["the disk moves to another machine", ["eth1"], ["ab", "cd"], "0c 1d"],
    ["the configured card is removed", ["eth0"], ["ab", "b", "cb"], "0b 1c"],
    ["a card was missing for a while", ["eth0"], ["ab", "b", "b", "ab"], "0a 1b"],
    ["no name is configured", [], ["a", "ba"], "0b 1a"],
  ] as const
) {
  Deno.test(`renames() keeps configured names usable when ${when}`, () => {
    assert.equal(afterBoots(named, ...boots), expected);
  });
}

const missing = lacksProgram("ip", "setpriv", "nsenter", "unshare");
const ADDRESS = { cidr: "10.5.0.21/24", routes: [{ network: "0.0.0.0/0", gateway: "10.5.0.1" }] };

for (
  const [how, device, name] of [
    ["its name", { interface: "eth0" }, "eth0"],
    ["a selector", { deviceSelector: { hardwareAddr: NODE_MAC, driver: "ve*" } }, "eth1"],
  ] as const
) {
  rootTest(
    `networkd keeps an address on a card with ${how} when another is added in front`,
    async () => {
      await using cable = await Cable.create();
      const network = { interfaces: [{ ...device, ...ADDRESS }] };
      const first = await cable.networkd({ network });
      const { linkNames = "" } = await first.status((status) => status.linkNames !== undefined);
      await first.kill();
      await cable.ipNode("address", "flush", "dev", "eth0");
      await cable.ipNode("link", "set", "eth0", "down");
      await cable.ipNode("link", "set", "eth0", "name", "eth1");
      await cable.ipServer(
        "link",
        "add",
        "srv1",
        "type",
        "veth",
        "peer",
        "eth0",
        "netns",
        cable.node,
      );
      await cable.ipNode("link", "set", "eth0", "up");
      const second = await cable.networkd({ network, previousLinkNames: linkNames });
      await until(async () => (await cable.addresses(name)).includes(ADDRESS.cidr));
      const { links } = await second.status(({ links }) => links[name]?.linkState === true);
      assert.deepEqual([links[name]?.hardwareAddr, links[name]?.driver], [NODE_MAC, "veth"]);
      assert.deepEqual(await cable.addresses(name === "eth0" ? "eth1" : "eth0"), []);
      assert.deepEqual(await cable.routes(), ["default via 10.5.0.1 metric 10 static"]);
    },
    missing,
  );
}

Deno.test("renames() gives no card a name that two of them have", () => {
  const links = [0, 1].map((i) => nic(i + 2, `eth${i}`, { altNames: ["ens1", `enp${i}s0`] }));
  assert.deepEqual(renames(someSettings({}), links).map((one) => describe(one)), [
    "add altname enp0s0 to link 2",
    "add altname enp1s0 to link 3",
  ]);
});

Deno.test("renames() keeps eth0 on a renamed card when another is added in front", () => {
  const links = [0, 1].map((i) =>
    nic(i + 2, `eno${i}`, { mac: `02:00:00:00:00:0${i}`, kernelAltNames: [`eth${i}`] })
  );
  const settings = someSettings({
    cmdline: "net.ifnames=1",
    previousLinkNames: "eth0 02:00:00:00:00:01 named",
  });
  assert.deepEqual(renames(settings, links).map((one) => describe(one)), [
    "remove altname eth0 from link 2",
    "remove altname eth1 from link 3",
    "add altname eth1 to link 2",
    "add altname eth0 to link 3",
  ]);
});

for (const cmdline of ["net.ifnames=0", "net.ifnames=1"]) {
  rootTest(`networkd gives the kernel all names of a card with ${cmdline}`, async () => {
    await using cable = await Cable.create();
    const network = { interfaces: [{ interface: "eth0", ...ADDRESS }] };
    // The second process finds a card that has its names already.
    for (const _start of ["first", "second"]) {
      const networkd = await cable.networkd({ cmdline, network });
      const { links, linkNames } = await networkd.status((one) => one.linkNames !== undefined);
      assert.equal("eth0" in links, cmdline === "net.ifnames=0");
      assert.equal(linkNames, `eth0 ${NODE_MAC} named`);
      for (const name of ["eth0", `enx${NODE_MAC.replaceAll(":", "")}`]) {
        assert.ok((await cable.addresses(name)).includes(ADDRESS.cidr), name);
      }
      await networkd.kill();
    }
  }, missing);
}
