import assert from "node:assert/strict";
import { deviceAccess, parseUdevRules, type UdevDevice } from "./mod.ts";

function device(name: string, files: Record<string, string>, parent?: UdevDevice): UdevDevice {
  return { name, parent: () => parent, attribute: (file) => Promise.resolve(files[file]) };
}

const HUB = device("usb1", { subsystem: "usb", idVendor: "1d6b\n", idProduct: "0002\n" });
const STICK = device("1-1", { subsystem: "usb", idVendor: "10c4\n", idProduct: "ea60\n" }, HUB);
const PORT = device("ttyUSB3", { subsystem: "tty", uevent: "MAJOR=188\nMINOR=3\n" }, STICK);

Deno.test("deviceAccess() compares as udev does", async () => {
  for (
    const [condition, holds] of Object.entries({
      'ACTION=="add|change", KERNEL=="tty[A-Z]??[!0]"': true,
      'KERNEL=="tty.*"': false,
      'KERNEL=="tty|3"': false,
      'SUBSYSTEM!="tty"': false,
      'SUBSYSTEMS=="usb", ENV{MAJOR}=="188"': true,
      'ATTR{idVendor}=="*"': false,
      'ATTRS{idVendor}=="10c4",\n ATTRS{idProduct}=="ea60"': true,
      'ATTRS{idVendor}=="10c4", ATTRS{idProduct}=="0002"': false,
    })
  ) {
    const { mode } = await deviceAccess(parseUdevRules(`${condition}, MODE="0666"`), PORT);
    assert.equal(mode, holds ? 0o666 : undefined, condition);
  }
});

Deno.test("deviceAccess() lets later rules win, and collects links", async () => {
  const rules = parseUdevRules(`# a radio
KERNEL=="tty*", OWNER="7", GROUP="20", SYMLINK+="replaced"
KERNEL=="tty*", OWNER="root", SYMLINK="radio%n"
KERNEL=="tty*", SYMLINK+="radios/$kernel"`);
  const links = ["radio3", "radios/ttyUSB3"];
  assert.deepEqual(await deviceAccess(rules, PORT), { uid: 0, gid: 20, links });
});

Deno.test("parseUdevRules() refuses what a node would not do", () => {
  for (
    const [part, message] of Object.entries({
      'RUN+="/bin/sh"': /RUN\+= is not supported/,
      'ATTR{a/../../b}="1"': /expected a device attribute/,
      'ATTR{a}="%k"': /expected a fixed value/,
      'ENV{ID_SERIAL}=="a"': /ID_SERIAL\}== is not supported/,
      'ACTION=="remove"': /use ACTION=="add"/,
      'GROUP="video"': /expected a numeric ID/,
      'MODE="4755"': /expected a mode/,
      'SYMLINK+="a/../../etc/hosts"': /a new name/,
      'SYMLINK+="%n../etc/hosts"': /a new name/,
      'SYMLINK+="disk/by-id/a"': /a new name/,
      "MODE=0660": /expected a rule/,
    })
  ) assert.throws(() => parseUdevRules(`KERNEL=="a", ${part}`), message, part);
  assert.throws(() => parseUdevRules('MODE="0666"'), /all devices/);
});

Deno.test("parseUdevRules() names the setting that replaces an unsupported assignment", () => {
  for (
    const [part, message] of Object.entries({
      'NAME="eth1"': /LinkAliasConfig or a deviceSelector/,
      'ENV{ID_NET_NAME_MAC}=="a", ACTION=="move", NAME:="lan"': /LinkAliasConfig/,
      'SYSCTL{net/ipv4/conf/%k/rp_filter}="0"': /machine\.sysctls/,
      'RUN+="/usr/sbin/ethtool -K %k tso off"': /EthernetConfig/,
      'RUN{builtin}+="kmod load sg"': /machine\.kernel\.modules/,
      'RUN+="/sbin/modprobe sg"': /machine\.kernel\.modules/,
      'RUN+="/bin/sh"': /DaemonSet/,
      'TAG+="uaccess"': /; remove it$/,
    })
  ) assert.throws(() => parseUdevRules(`SUBSYSTEM=="net", ${part}`), message, part);
});
