import assert from "node:assert/strict";
import { defaultArguments, KernelCmdline } from "$lib/cmdline/mod.ts";
import type { RunningConfig } from "../config/store.ts";
import { installArguments, knownInstall, upgradeArguments } from "./installer.ts";

const CMDLINE = KernelCmdline.parse(
  "slab_nomerge= pti=on talos.platform=metal talos.config=http://10.0.0.1/c console=tty0 console=ttyS0",
);
const MARKER = "--extra-kernel-arg=talos.args.configured";
const INHERITED = [
  ...["--platform", "metal", "--config", "http://10.0.0.1/c"],
  ...["--console", "tty0", "--console", "ttyS0"],
];

Deno.test("installArguments() inherits the platform, the configuration URL and the consoles", () => {
  assert.deepEqual(
    installArguments(CMDLINE, { disk: "/dev/vda", wipe: true, extraKernelArgs: ["-x=1", "quiet"] }),
    [
      ...["install", "--disk", "/dev/vda", "--wipe", ...INHERITED],
      ...[MARKER, "--extra-kernel-arg=quiet"],
    ],
  );
  assert.deepEqual(installArguments(KernelCmdline.parse(""), { disk: "/dev/vda", wipe: false }), [
    ...["install", "--disk", "/dev/vda", "--platform", "metal", MARKER],
  ]);
});

Deno.test("installArguments() prefers talos.config in the extra kernel arguments", () => {
  const extraKernelArgs = ["talos.config=http://10.0.0.2/d", "quiet"];
  const args = installArguments(CMDLINE, { disk: "/dev/vda", wipe: false, extraKernelArgs });
  assert.equal(args[args.indexOf("--config") + 1], "http://10.0.0.2/d");
  assert.deepEqual(args.slice(-1), ["--extra-kernel-arg=quiet"]);
});

Deno.test("installArguments() finds talos.config next to other arguments and in quotes", () => {
  const url = "http://10.0.0.2/d";
  for (const extra of [`quiet talos.config=${url} dyndbg="file a +p"`, `"talos.config=${url}"`]) {
    const install = { disk: "/dev/vda", wipe: false, extraKernelArgs: [extra, "panic=5"] };
    const args = installArguments(CMDLINE, install);
    assert.equal(args[args.indexOf("--config") + 1], url);
    const rest = args.filter((arg) => arg.startsWith("--extra-kernel-arg="));
    assert.ok(!rest.join().includes(url), rest.join());
    assert.equal(rest.at(-1), "--extra-kernel-arg=panic=5");
  }
});

Deno.test("upgradeArguments() keeps the arguments of the running release, and adds the configured ones", () => {
  const usual = defaultArguments({
    platform: "metal",
    config: "http://10.0.0.1/c",
    consoles: ["tty0", "ttyS0"],
  });
  const entry = { slot: "b", generation: 2, version: "v1", options: [...usual, "mine=1"] } as const;
  const upgrade = { disk: "/dev/vda", running: "b", entry } as const;
  const inherited = INHERITED.filter((_, i) => i !== 2 && i !== 3);
  const head = ["upgrade", "--disk", "/dev/vda", "--running", "b", ...inherited];
  const kept = upgradeArguments(CMDLINE, { ...upgrade, install: undefined });
  assert.deepEqual(kept, [...head, "--extra-kernel-arg=mine=1", MARKER]);
  const install = { wipe: false, extraKernelArgs: ["other=1"] };
  const configured = upgradeArguments(CMDLINE, { ...upgrade, install });
  assert.deepEqual(configured, [...kept, "--extra-kernel-arg=other=1"]);
});

Deno.test("upgradeArguments() repairs the disk if no slot of it is running", () => {
  const install = { wipe: true, extraKernelArgs: ["quiet"] };
  const args = upgradeArguments(CMDLINE, { disk: "/dev/vda", install });
  assert.deepEqual(args, [
    ...["repair", "--disk", "/dev/vda", "--platform", "metal"],
    ...["--console", "tty0", "--console", "ttyS0", MARKER, "--extra-kernel-arg=quiet"],
  ]);
});

Deno.test("upgradeArguments() keeps a value of talos.config that is not a URL", () => {
  const cmdline = KernelCmdline.parse("talos.config=metal-iso");
  const upgrade = { disk: "/dev/vda", running: "b", entry: undefined, install: undefined } as const;
  const args = upgradeArguments(cmdline, upgrade);
  assert.equal(args[args.indexOf("--config") + 1], "metal-iso");
});

Deno.test("upgradeArguments() keeps the platform that the kernel has used", () => {
  const options = [...defaultArguments({ platform: "metal" }), "talos.platform=nocloud"];
  const entry = { slot: "a", generation: 1, version: "v1", options } as const;
  const upgrade = { disk: "/dev/vda", running: "a", entry, install: undefined } as const;
  const args = upgradeArguments(KernelCmdline.parse(options.join(" ")), upgrade);
  assert.deepEqual(args.slice(5), ["--platform", "nocloud", MARKER]);
});

Deno.test("the arguments of the installer name the board once, whatever the extra ones say", () => {
  const install = { disk: "/dev/vda", wipe: false, extraKernelArgs: ["talos.board=none"] };
  const options = defaultArguments({ platform: "metal", board: "rpi_4" });
  const entry = { slot: "a", generation: 1, version: "v1", options } as const;
  const upgrade = { disk: "/dev/vda", running: "a", entry } as const;
  for (
    const args of [
      installArguments(CMDLINE, install, "rpi_4"),
      upgradeArguments(CMDLINE, { ...upgrade, install }, "rpi_4"),
      upgradeArguments(CMDLINE, { ...upgrade, install: undefined }, "rpi_4"),
      upgradeArguments(CMDLINE, { disk: "/dev/vda", install }, "rpi_4"),
    ]
  ) assert.deepEqual(args.join(" ").match(/\S*board\S* ?\S*/g), ["--board rpi_4"]);
});

function extraOf(args: readonly string[]): string[] {
  return args.flatMap((arg) => /^--extra-kernel-arg=(.*)/.exec(arg)?.[1] ?? []);
}

Deno.test("installArguments() takes over only the network arguments of the boot media", () => {
  const network = ["bond=bond0:eth0", "vlan=bond0.5:bond0", "ip=bond0.5:dhcp"];
  const media = ["initrd=initramfs", "talos.time.reset", "ds=nocloud;s=http://h/", ...network];
  const args = installArguments(KernelCmdline.parse(media.join(" ")), { wipe: false });
  assert.deepEqual(extraOf(args), [...network, "talos.args.configured"]);
});

Deno.test("upgradeArguments() removes the added arguments only if it knows the configuration", () => {
  const options = ["ip=dhcp", "talos.args.configured", "a=1"];
  const entry = { slot: "a", generation: 1, version: "v1", options } as const;
  const extraWith = (running: object | undefined) => {
    const install = knownInstall(running as RunningConfig);
    return extraOf(upgradeArguments(CMDLINE, { disk: "/dev/vda", running: "a", entry, install }));
  };
  const config = { machine: {} };
  assert.deepEqual(extraWith({ config }), ["ip=dhcp", "talos.args.configured"]);
  // In maintenance mode, such as after a reset of STATE.
  assert.deepEqual(extraWith(undefined), options);
  const invalid = [{ path: ["machine", "install", "extraKernelArgs", 0] }];
  assert.deepEqual(extraWith({ config, invalid }), options);
});
