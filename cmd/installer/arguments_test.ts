import assert from "node:assert/strict";
import { readArguments } from "./installer.ts";

Deno.test("readArguments() returns the request with the resulting kernel arguments", () => {
  const request = readArguments([
    ...["upgrade", "--disk", "/dev/nvme0n1", "--running", "b", "--platform", "metal"],
    ...["--config", "metal-iso", "--console", "tty0", "--console", "ttyS0"],
    ...["--extra-kernel-arg", "quiet"],
  ]);
  assert.deepEqual({ ...request, options: [] }, {
    command: "upgrade",
    disk: "/dev/nvme0n1",
    running: "b",
    wipe: false,
    options: [],
    extraOptions: ["quiet"],
    source: "/usr/install/amd64",
  });
  assert.deepEqual(request.options.slice(-5), [
    ...["talos.platform=metal", "talos.config=metal-iso", "console=tty0", "console=ttyS0", "quiet"],
  ]);
});

for (
  const [args, message] of [
    [[], /Cannot run "": expected one of install, upgrade, repair/],
    [["remove", "--disk", "/dev/vda"], /Cannot run "remove"/],
    [["install"], /Cannot install: --disk must be a path under \/dev, not ""/],
    [["install", "--disk", "vda"], /--disk must be a path under \/dev, not "vda"/],
    [["upgrade", "--disk", "/dev/vda", "--running", "c"], /--running must be a or b, not "c"/],
    [["install", "--disk", "/dev/vda", "--board", "rock64"], /"rock64": it must be rpi_4 or /],
    [["install", "--force"], /--force/],
  ] as const
) {
  Deno.test(`readArguments() rejects "${args.join(" ")}"`, () => {
    assert.throws(() => readArguments(args), (error: Error) => {
      return error instanceof TypeError && message.test(error.message);
    });
  });
}
